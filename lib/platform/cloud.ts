/** What a platform with metadata provides, and what it needs from the machine. */
import type { MachineSection } from "$lib/config/schema/document.ts";

/** An entry of `machine.network.interfaces`. */
export type Device = NonNullable<NonNullable<MachineSection["network"]>["interfaces"]>[number];

/** The platform's layer of `machine.network`. The configuration overrides it. */
export interface PlatformNetwork {
  readonly hostname?: string | undefined;
  readonly interfaces?: readonly Device[];
  readonly nameservers?: readonly string[];
  readonly searchDomains?: readonly string[];
  /** The settings of the metadata that are not supported, such as `eth0: routing-policy`. */
  readonly ignored?: readonly string[];
  /** Like `ignored`, for those without which the network works the same. */
  readonly notes?: readonly string[];
}

/** A server that has the user data. Without a port, all but DNS and NTP count. */
export interface MetadataServer {
  readonly address: string;
  readonly port?: number;
}

/** What the metadata says about a machine. It has no secrets, and is saved on STATE as JSON. */
export interface PlatformFacts {
  readonly network: PlatformNetwork;
  /** Public addresses and names, which certificates need although no interface may have them. */
  readonly externalNames?: readonly string[];
  /** `spec.providerID` of the Node, in the format of the platform's cloud controller manager. */
  readonly providerId?: string | undefined;
  /** What the cloud controller of Talos turns into labels of the Node. */
  readonly instance?:
    & Partial<Record<"region" | "zone" | "instanceType" | "instanceId", string | undefined>>
    & { readonly spot?: boolean };
  /** Further metadata servers, in addition to `Cloud.servers`. */
  readonly servers?: readonly MetadataServer[];
}

/** The files of a mounted volume. Missing ones are absent. */
export type VolumeFiles = Readonly<Record<string, Uint8Array>>;

export interface HttpOptions {
  readonly method?: "PUT" | "POST";
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: string;
}

/** The machine's access to metadata. Each call is one attempt, with limits on time and size. */
export interface PlatformIo {
  /** Returns the body, or undefined for status 404. @throws {Error} for other errors */
  http(url: string, options?: HttpOptions): Promise<Uint8Array | undefined>;
  /** Reads the ISO 9660 or FAT volume with this label. Undefined if there is none. */
  volume(label: string, files: readonly string[]): Promise<VolumeFiles | undefined>;
  /** Reads a file from the first CD that has it. */
  cd(file: string): Promise<Uint8Array | undefined>;
  /** Returns the serial number in SMBIOS and the kernel arguments. */
  bootWords(): Promise<string[]>;
  /** Returns the addresses of a host. */
  resolve(host: string): Promise<string[]>;
  /** Sends a command to VMware, and returns the result. Undefined if the command is refused. */
  guestRpc(command: string): Promise<string | undefined>;
}

/** The formats in which platforms import disks. */
export type ImageFormat = "raw" | "raw.xz" | "raw.gz" | "tar.gz" | "vhd" | "ova";

/**
 * A platform with metadata. Its functions throw a `SyntaxError` for damaged metadata, and other
 * errors if a later attempt may succeed.
 */
export interface Cloud {
  /** The value of `talos.platform`. */
  readonly name: string;
  readonly format: ImageFormat;
  /** The metadata servers, which pods must not reach. */
  readonly servers: readonly MetadataServer[];
  readonly timeServers?: readonly string[];
  /** The network in which to reach the metadata at first. Default: DHCP. */
  readonly firstNetwork?: PlatformNetwork;
  facts(io: PlatformIo): Promise<PlatformFacts>;
  /** Returns the user data as it is stored, or undefined if there is none. */
  userData(io: PlatformIo): Promise<Uint8Array | undefined>;
  /** Tells the platform that the machine has started. */
  reportReady?(io: PlatformIo): Promise<void>;
  /** Removes user data that no packet filter can hide from pods. */
  eraseUserData?(io: PlatformIo): Promise<void>;
  /**
   * Only for a platform whose metadata pods can write, so that only the first boot reads it.
   * Removes what they may have written: the user data, and facts other than the `trusted` ones.
   */
  eraseChanges?(io: PlatformIo, trusted: PlatformFacts | undefined): Promise<void>;
}

/** The link-local address at which most platforms serve metadata. */
export const METADATA_ADDRESS = "169.254.169.254";
export const METADATA_URL = `http://${METADATA_ADDRESS}`;
