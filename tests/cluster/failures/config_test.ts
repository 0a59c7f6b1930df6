/** Tests that `why` leads to the repair when a configuration is wrong. */
// @size long
import { CONFIG_FAILURES } from "./config.ts";
import { declareFailures } from "./declare.ts";

declareFailures(CONFIG_FAILURES);
