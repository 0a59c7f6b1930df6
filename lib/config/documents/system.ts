/** Documents for the installation, the kernel, files, the environment and services. */
import { bool, duration, fileMode, list, object, scalar, text } from "../schema/builder.ts";
import { extensionService } from "../schema/services.ts";
import { provisioning } from "../schema/storage.ts";
import { type DocumentKind, documentKind, field, single } from "./kind.ts";
import { move, movedKind } from "./moved.ts";

/** The selector that `gen config --install-disk` writes. */
const ONE_DISK = /^disk\.dev_path == "([^"\\]+)"$/;

const install = documentKind("UnattendedInstallConfig", {
  installer: field(object("Installer", "", { image: single(text) })),
  provisioning: field(object("InstallProvisioning", "", {
    diskSelector: provisioning.fields.diskSelector,
    wipe: single(bool),
  })),
}, (draft, { installer, provisioning: { diskSelector: { match = "" } = {}, wipe } = {} }) => {
  const disk = ONE_DISK.exec(match)?.[1];
  const place = disk ? "machine.install.disk" : "machine.install.diskSelector.match";
  move(draft, place, disk ?? match, "provisioning", "diskSelector", "match");
  move(draft, "machine.install.image", installer?.image, "installer", "image");
  draft.set(["machine", "install", "wipe"], wipe, "provisioning", "wipe");
});

const kernelModule = documentKind(
  "KernelModuleConfig",
  { name: single(text), parameters: field(list(scalar(text))) },
  (draft, { name, parameters }) => {
    draft.add(["machine", "kernel", "modules"], { name, parameters });
  },
);

const etcFile = documentKind(
  "EtcFileConfig",
  { name: single(text), mode: single(fileMode), contents: single(text) },
  (draft, { name, mode: permissions = 0o644, contents: content }) => {
    const path = `/etc/${name}`;
    draft.add(["machine", "files"], { path, op: "overwrite", permissions, content });
  },
);

const criCustomization = documentKind(
  "CRICustomizationConfig",
  { name: single(text), content: single(text) },
  (draft, { name, content }) => {
    const path = `/etc/cri/conf.d/${name}.part`;
    draft.add(["machine", "files"], { path, op: "create", content });
  },
);

/** The default of Talos. */
const WATCHDOG_MS = 60_000;

const watchdog = documentKind(
  "WatchdogTimerConfig",
  { device: single(text), timeout: single(duration) },
  (draft, { device, timeout }) => {
    if (device && !/^\/dev\/watchdog0?$/.test(device)) {
      draft.on.warn(
        ["device"],
        "ignored because the node always opens /dev/watchdog0 early in the boot process",
      );
    }
    move(draft, "machine.watchdogTimeout", timeout || WATCHDOG_MS, "timeout");
  },
);

const service = documentKind(
  "ExtensionServiceConfig",
  { name: single(text), ...extensionService.fields },
  (draft, { name = "", environment, configFiles }) =>
    draft.set(["machine", "extensionServices", name], { environment, configFiles }),
);

export const SYSTEM_KINDS: readonly DocumentKind[] = [
  ...[install, kernelModule, etcFile, criCustomization, watchdog, service],
  movedKind("SysctlConfig", { params: "machine.sysctls" }),
  movedKind("SysfsConfig", { params: "machine.sysfs" }),
  movedKind("EnvironmentConfig", { variables: "machine.env" }),
  // Generated files have it. Its one field is in unsupported.ts.
  movedKind("SecurityProfileConfig", {}),
];
