/** Tests that `why` leads to the repair when the network fails. */
// @size long
import { declareFailures } from "./declare.ts";
import { NETWORK_FAILURES } from "./network.ts";

declareFailures(NETWORK_FAILURES);
