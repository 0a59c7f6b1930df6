/** Tests that `why` leads to the repair when a part of Kubernetes fails. */
// @size long
import { declareFailures } from "./declare.ts";
import { KUBERNETES_FAILURES } from "./kubernetes.ts";

declareFailures(KUBERNETES_FAILURES);
