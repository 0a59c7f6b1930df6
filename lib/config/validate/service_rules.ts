/** Rules for the watchdog and for the services of extensions. */
import {
  BUILT_IN_EXTENSIONS,
  namedExtensions,
  SERVICE_EXTENSIONS,
} from "$lib/image/extension_names.ts";
import { type Rule, violation } from "../finding.ts";

/** The shortest timeout of the watchdog. It must match cmd/machined/init/guard.ts. */
const MIN_WATCHDOG_S = 60;

/** Settings that a node does not use, or may not. */
export const unusedServiceSettings: Rule = {
  level: "warning",
  requirements: {},
  *check({ machine: { install, watchdogTimeout, extensionServices = {} } }) {
    if (watchdogTimeout && watchdogTimeout < MIN_WATCHDOG_S * 1_000) {
      yield violation(
        ["machine", "watchdogTimeout"],
        `too short; using the minimum of ${MIN_WATCHDOG_S}s`,
      );
    }
    const selected = [...BUILT_IN_EXTENSIONS, ...namedExtensions(install)];
    for (const [name, { environment = [] }] of Object.entries(extensionServices)) {
      const path = ["machine", "extensionServices", name];
      const extension = SERVICE_EXTENSIONS.get(name);
      if (!extension || !selected.includes(extension)) {
        const remedy = extension ? `; add ${extension} to machine.install.extensions` : "";
        yield violation(
          path,
          `has no effect unless an extension in the image provides this service${remedy}`,
        );
      }
      for (const [i, variable] of environment.entries()) {
        if (variable.indexOf("=") > 0) continue;
        yield violation([...path, "environment", i], "ignored; expected NAME=VALUE");
      }
    }
  },
};
