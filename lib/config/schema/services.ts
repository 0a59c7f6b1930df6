/** Fields of the `machine` section for the watchdog and for the services of extensions. */
import { always, duration, list, map, now, object, optional, scalar, text } from "./builder.ts";

const SECRET = { secret: true, restorable: true } as const;

const configFile = object("ExtensionFile", "A file that only one service's user can read.", {
  content: always(scalar(text), { doc: "The text to write.", ...SECRET }),
  mountPath: always(scalar(text), { doc: "The path of the extension's file to replace." }),
});

export const extensionService = object("ExtensionService", "A service provided by an extension.", {
  environment: optional(list(scalar(text)), {
    doc: "Environment variables, as `NAME=VALUE`.",
    ...SECRET,
  }),
  configFiles: optional(list(configFile), { doc: "The service's configuration files." }),
});

export const SERVICE_FIELDS = {
  watchdogTimeout: optional(scalar(duration), {
    doc: "How long a machine can hang before the watchdog resets it. At least one minute.",
    default: "the timeout set at boot, usually five minutes",
    effect: now(),
  }),
  extensionServices: optional(map("name", extensionService), {
    doc: "Extension service settings, keyed by service name without the `ext-` prefix. A change " +
      "restarts the service.",
    effect: now(),
  }),
};
