/** The entries of extensions in the manifest. */

/** The capabilities that the service of an extension can keep. */
export const SERVICE_CAPABILITIES = [
  ...["CHOWN", "DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "KILL", "SETGID", "SETUID"],
  ...["NET_BIND_SERVICE", "NET_BROADCAST", "NET_ADMIN", "NET_RAW", "IPC_LOCK", "SYS_RAWIO"],
  ...["SYS_CHROOT", "SYS_PTRACE", "SYS_ADMIN", "SYS_NICE", "SYS_RESOURCE", "SYS_TIME", "MKNOD"],
  ...["SYSLOG", "PERFMON", "BPF"],
] as const;

/** A program in the foreground, and its rights. docs/extensions.md explains the fields. */
export interface ExtensionService {
  readonly name: string;
  readonly command: readonly [string, ...string[]];
  /** Its user and group. */
  readonly uid: number;
  readonly capabilities: readonly typeof SERVICE_CAPABILITIES[number][];
  readonly systemCalls: readonly string[];
  readonly reads: readonly string[];
  readonly writes: readonly string[];
  readonly runs: readonly string[];
  readonly devices: readonly string[];
  readonly memoryMib: number;
  readonly startsEarly: boolean;
}

/** What an extension adds to the container of the kubelet. */
export interface KubeletAdditions {
  /** Names of programs of the host. */
  readonly programs: readonly string[];
  /** Directories of the host that become writable. */
  readonly writes: readonly string[];
}

export interface ImageExtension {
  readonly name: string;
  readonly version: string;
  readonly description: string;
  readonly services: readonly ExtensionService[];
  readonly kubelet: KubeletAdditions;
}

const PREFIX = "ext-";

/** Returns the ID in `talosctl services`, which is the same in Talos 1.x. */
export function extensionServiceId({ name }: Pick<ExtensionService, "name">): string {
  return PREFIX + name;
}

/** Returns whether a service belongs to an extension. The node works without these. */
export function isExtensionService(id: string): boolean {
  return id.startsWith(PREFIX);
}
