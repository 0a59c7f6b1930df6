/** The certificates of apid and trustd follow the configuration, the names and the addresses. */
import { unlessAborted } from "$lib/clock/mod.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import { type Pass, weak } from "$lib/cosi/mod.ts";
import type { TrustdSettings } from "$lib/daemon/mod.ts";
import {
  Endpoint,
  HostnameStatus,
  KUBERNETES_ENDPOINT,
  NodeAddress,
  PLATFORM_METADATA,
  PlatformMetadata,
  Service,
  TimeStatus,
} from "$lib/resources/mod.ts";
import type { Latest } from "$lib/service/mod.ts";
import type { Setting } from "../settings/setting.ts";
import type { ApiIdentity } from "./certificate.ts";
import { type HostNames, hostNames, identityInputs } from "./names.ts";
import { type ControlPlaneNames, TrustdCertificate, trustSettings } from "./trust.ts";

const NAMES = [weak(HostnameStatus), weak(NodeAddress), weak(PlatformMetadata)];

async function allNames(config: MachineConfig, pass: Pass): Promise<HostNames> {
  const metadata = await pass.find(PlatformMetadata, PLATFORM_METADATA);
  return { ...hostNames(config), external: metadata?.externalNames };
}

/** How long to wait for a control plane's signature. `ApiIdentity` keeps trying afterwards. */
const SIGNATURE_MS = 10_000;

/** `machine.ca`, `machine.acceptedCAs` and `machine.certSANs` in the certificate of the API. */
export function apiCertificateSetting(identity: Pick<ApiIdentity, "update">): Setting {
  return {
    name: "apiCertificate",
    inputs: NAMES,
    plan: async (config, pass) => identityInputs(config, await allNames(config, pass)),
    async apply(_inputs, previous, signal) {
      const updated = identity.update(signal);
      // The boot does not wait for other machines.
      if (previous) await unlessAborted(updated, AbortSignal.timeout(SIGNATURE_MS)).catch(() => {});
    },
  };
}

/** How often the certificate of trustd is compared with the clock, which can jump. */
const RENEWAL_CHECK_MS = 60_000;

/** The token, the CAs and the reserved names of trustd. */
export function trustdSetting(
  input: Latest<TrustdSettings>,
  { controlPlaneNames, lifetimeMs }: {
    readonly controlPlaneNames: Pick<ControlPlaneNames, "read" | "changed">;
    readonly lifetimeMs: number;
  },
): Setting<TrustdSettings | undefined> {
  const certificate = new TrustdCertificate();
  return {
    name: "trustd",
    inputs: [...NAMES, weak(Endpoint), weak(TimeStatus), weak(Service, "timed")],
    changes: [controlPlaneNames.changed],
    async plan(config, pass) {
      if (!config.machine.ca?.key) return undefined;
      pass.pollAfter(Math.min(RENEWAL_CHECK_MS, lifetimeMs / 10));
      const reported = (await pass.find(Endpoint, KUBERNETES_ENDPOINT))?.addresses ?? [];
      const controlPlanes = [...reported, ...await controlPlaneNames.read()];
      const host = await allNames(config, pass);
      return await trustSettings(config, {
        host,
        certificate,
        controlPlanes,
        lifetimeMs,
        now: new Date(),
      });
    },
    apply: (settings) => settings && input.set(settings),
  };
}
