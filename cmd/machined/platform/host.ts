/** Connects the metadata of a cloud to the parts of a machine. */
import { systemClock } from "$lib/clock/mod.ts";
import { fetchPublic } from "$lib/http/public_cas.ts";
import { findCloud, type PlatformFacts } from "$lib/platform/mod.ts";
import type { Latest } from "$lib/service/mod.ts";
import type { Setting } from "../settings/setting.ts";
import { hostVolumes } from "../config/sources.ts";
import type { ConfigStore } from "../config/store.ts";
import type { Host } from "../init/host.ts";
import { type Attempt, platformIo } from "./io.ts";
import { Metadata, type MetadataDeps } from "./metadata.ts";
import { metadataFilterSetting, userDataSetting } from "./pod_access.ts";

/** The parts that only a machine in a cloud has. */
export interface CloudParts {
  readonly metadata: Metadata;
  readonly settings: readonly Setting[];
}

/** Returns undefined on a platform without metadata. */
export function cloudParts(
  { host, config: { saved, running }, meta, facts, log }: {
    readonly host: Host;
    readonly config: Pick<ConfigStore, "saved" | "running">;
    readonly meta: NonNullable<MetadataDeps["meta"]>;
    readonly facts: Latest<PlatformFacts>;
    readonly log: (line: string) => void;
  },
): CloudParts | undefined {
  const cloud = findCloud(host.platform.name);
  if (!cloud) return undefined;
  const deps = { ...host, fetch: fetchPublic, volumes: hostVolumes(host.mounter) };
  const io = (attempt: Attempt) => platformIo(deps, attempt);
  return {
    metadata: new Metadata({ cloud, io, saved, meta, running, facts, clock: systemClock, log }),
    settings: [
      metadataFilterSetting({ ...host, cloud, facts, log }),
      userDataSetting({
        cloud,
        saved,
        io: (signal) => io({ signal, acceptsDisk: () => false }),
      }),
    ],
  };
}
