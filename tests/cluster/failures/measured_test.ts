/** Tests that `why` leads to the repair when only a measurement shows the cause. */
// @size long
import { declareFailures } from "./declare.ts";
import { MEASURED_FAILURES } from "./measured.ts";

declareFailures(MEASURED_FAILURES);
