/** The place and the size of the API server's audit log. */
import { join } from "node:path/posix";
import type { ApiServerConfig, ExtraVolume } from "$lib/resources/mod.ts";
import { KUBE_AUDIT_DIR } from "$lib/role/paths.ts";

export const AUDIT_VOLUME: ExtraVolume = {
  name: "kube-audit-log",
  hostPath: KUBE_AUDIT_DIR,
  mountPath: KUBE_AUDIT_DIR,
  readonly: false,
};

/** The limits of Talos 1.12. The current file comes on top of the backups. */
const MAX_FILE_MIB = 100;
const MAX_BACKUPS = 10;
/** The part of /var that all files may take together. */
const SHARE = 1 / 20;

/**
 * Returns whether a volume of the user contains the directory. Our volume would then hide the
 * user's files, or prevent the start of the pod.
 */
function isCovered({ extraVolumes }: ApiServerConfig): boolean {
  return extraVolumes.some(({ mountPath }) =>
    `${KUBE_AUDIT_DIR}/`.startsWith(join("/", mountPath, "/"))
  );
}

/** Adds the volume for the audit log, unless the user has mounted something there. */
export function withAuditVolume(config: ApiServerConfig): ApiServerConfig {
  if (isCovered(config)) return config;
  return { ...config, extraVolumes: [...config.extraVolumes, AUDIT_VOLUME] };
}

/** Returns the default of `audit-log-path`. Without our volume, that is the standard output. */
export function auditLogPath(config: ApiServerConfig): string {
  return isCovered(config) ? "-" : `${KUBE_AUDIT_DIR}/kube-apiserver.log`;
}

/**
 * Adds the flags for the size and the number of the files, so that they fit into their share of
 * /var. If the user has set one of the two, the other one adapts.
 */
export function withAuditLimits(config: ApiServerConfig, varBytes: number): ApiServerConfig {
  const { extraArgs } = config;
  const totalMib = varBytes * SHARE / 2 ** 20;
  const files = 1 + (Number(extraArgs["audit-log-maxbackup"]) || MAX_BACKUPS);
  const fileMib = Number(extraArgs["audit-log-maxsize"]) || limit(totalMib / files, MAX_FILE_MIB);
  const limits = {
    "audit-log-maxsize": String(fileMib),
    "audit-log-maxbackup": String(limit(totalMib / fileMib - 1, MAX_BACKUPS)),
  };
  return { ...config, extraArgs: { ...limits, ...extraArgs } };
}

/** Rounds down to a number from 1 to `max`. To the API server, 0 would mean no limit. */
function limit(value: number, max: number): number {
  return Math.max(1, Math.min(max, Math.floor(value)));
}
