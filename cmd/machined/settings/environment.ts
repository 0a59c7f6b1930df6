/** `machine.env`: the environment of programs, and the proxy for requests of machined itself. */
import { X509Certificate } from "node:crypto";
import type { MachineConfig } from "$lib/config/mod.ts";
import { exceptionsIn, LOOPBACK, proxyFor, proxyUrl } from "$lib/http/proxy.ts";
import { publicCas } from "$lib/http/public_cas.ts";
import { clusterNetwork } from "../config/cluster_network.ts";
import type { Setting } from "./setting.ts";

export type Environment = Readonly<Record<string, string>>;

const PROXY_VARIABLE = /^(https?|all|no)_proxy$/i;

/**
 * Returns `machine.env` for programs that call servers outside of the cluster. This machine and the
 * cluster's own names and addresses are excepted from the proxy.
 */
export function programEnvironment(config: MachineConfig | undefined): Environment {
  const env = config?.machine.env ?? {};
  if (!config || !Object.keys(env).some((name) => PROXY_VARIABLE.test(name))) return env;
  const listed = [env.NO_PROXY, env.no_proxy].flatMap(exceptionsIn);
  const exceptions = new Set([...listed, ...LOOPBACK, ...clusterHosts(config)]);
  const value = [...exceptions].filter((name) => name !== "").join(",");
  // Go programs do not know ALL_PROXY.
  const all = env.ALL_PROXY || env.all_proxy;
  const given = all ? { http_proxy: all, https_proxy: all, ...env } : env;
  const proxies = Object.entries(given).map(([name, text]) => [name, proxyUrl(text)])
    .filter(([name = ""]) => PROXY_VARIABLE.test(name));
  return { ...env, ...Object.fromEntries(proxies), NO_PROXY: value, no_proxy: value };
}

/** Returns `machine.env` without its proxy, for programs that only call the cluster. */
export function clusterEnvironment(config: MachineConfig | undefined): Environment {
  const entries = Object.entries(config?.machine.env ?? {});
  return Object.fromEntries(entries.filter(([name]) => !PROXY_VARIABLE.test(name)));
}

/** Returns the cluster's names and subnets, and this machine's static subnets (not DHCP's). */
function clusterHosts(config: MachineConfig): string[] {
  const { podSubnets, serviceSubnets, dnsDomain } = clusterNetwork(config);
  const endpoint = URL.parse(config.cluster.controlPlane.endpoint)?.hostname ?? "";
  const networks = (config.machine.network?.interfaces ?? []).flatMap(
    ({ vlans = [], ...device }) =>
      [device, ...vlans].flatMap(({ cidr = "", addresses = [], vip }) => [
        vip?.ip ?? "",
        cidr,
        ...addresses,
      ]),
  );
  return [
    endpoint.replace(/^\[|\]$/g, ""),
    ...networks,
    ...podSubnets,
    ...serviceSubnets,
    ".svc",
    `.${dnsDomain}`,
  ];
}

/**
 * Sets `machine.env` for this process, except the proxy: machined mostly calls this machine, and
 * the runtime would send those requests through the proxy as well. See `outsideClient`.
 */
export function environmentSetting(): Setting<Environment> {
  const original = Deno.env.toObject();
  return {
    name: "environment",
    plan: clusterEnvironment,
    apply(env, previous) {
      for (const name of Object.keys({ ...previous, ...env })) {
        const value = env[name] ?? original[name];
        if (value === undefined) Deno.env.delete(name);
        else Deno.env.set(name, value);
      }
    },
  };
}

/** The certificates that programs of the image trust. `machine.files` can add some. */
export const TRUSTED_CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt";

/**
 * Returns a client for a request to a server outside of the cluster. It uses the proxy in `env`,
 * and trusts public CAs and the certificates in the file `trusted`.
 */
export async function outsideClient(
  url: string,
  env: Environment,
  trusted = TRUSTED_CERTIFICATES,
): Promise<Deno.HttpClient> {
  return Deno.createHttpClient(await outsideOptions(url, env, trusted));
}

/** Returns the options of `outsideClient`, for another process. */
export async function outsideOptions(
  url: string,
  env: Environment,
  trusted = TRUSTED_CERTIFICATES,
): Promise<Deno.CreateHttpClientOptions> {
  const proxy = proxyFor(new URL(url), env);
  const bundle = await Deno.readTextFile(trusted).catch(() => "");
  return {
    caCerts: [...publicCas(), ...certificates(bundle)],
    ...(proxy === undefined ? {} : { proxy: { url: proxy } }),
  };
}

/**
 * Returns the valid certificates of a file. With an invalid one, the client would fail every
 * request.
 */
function certificates(bundle: string): string[] {
  const blocks = bundle.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? [];
  return blocks.filter((pem) => {
    try {
      return new X509Certificate(pem).subject !== null;
    } catch {
      return false;
    }
  });
}
