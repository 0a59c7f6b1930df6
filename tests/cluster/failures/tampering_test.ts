/** Tests that `why` leads to the repair when a program has changed the state of a node. */
// @size long
import { declareFailures } from "./declare.ts";
import { TAMPERING_FAILURES } from "./tampering.ts";

declareFailures(TAMPERING_FAILURES);
