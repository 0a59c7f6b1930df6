/** Tests that `why` names the cause when an operator's pod, a Service, a claim or a Job fails. */
// @size long
import { declareFailures } from "./declare.ts";
import { OBJECT_FAILURES } from "./objects.ts";

declareFailures(OBJECT_FAILURES);
