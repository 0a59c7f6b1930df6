/** Tests that `why` leads to the repair when an application has an error. */
// @size long
import { declareFailures } from "./declare.ts";
import { WORKLOAD_FAILURES } from "./workloads.ts";

declareFailures(WORKLOAD_FAILURES);
