/** Tests that `why` leads to the repair when an application fails for a cause outside of it. */
// @size long
import { declareFailures } from "./declare.ts";
import { VICTIM_FAILURES } from "./victims.ts";

declareFailures(VICTIM_FAILURES);
