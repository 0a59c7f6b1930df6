/** Tests that `why` leads to the repair when a failure comes from a public report. */
// @size long
import { declareFailures } from "./declare.ts";
import { REPORTED_FAILURES } from "./reported.ts";

declareFailures(REPORTED_FAILURES);
