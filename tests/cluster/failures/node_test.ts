/** Tests that `why` leads to the repair when a part of a node fails. */
// @size long
import { declareFailures } from "./declare.ts";
import { NODE_FAILURES } from "./node.ts";

declareFailures(NODE_FAILURES);
