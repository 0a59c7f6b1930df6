/** Failures of nodes that boot with a wrong configuration. A trial would not have kept it. */
import { KUBERNETES_VERSION, parseConfig, type PatchOperation } from "$lib/config/mod.ts";
import { createCa, type PemPair } from "$lib/pki/mod.ts";
import type { ProblemCode } from "$lib/problems/mod.ts";
import { DEFAULT_ROUTE, MASTER, savedConfig, WORKER } from "../_cases.ts";
import { bootWith, HostServer, set } from "../_why.ts";
import { eventually } from "../containers.ts";
import { type Cause, inTurn, ip } from "./causes.ts";
import type { Failure } from "./row.ts";

/** The cluster of the table needs the `patch` of this server. */
export const SERVER = new HostServer();

const WRONG_TOKEN = "abcdef.0123456789abcdef";
const ETH1 = { interface: "eth1", addresses: ["10.9.0.2/24"] };
const SILENT = "10.0.2.99";

function bootNode(node: string, ...patch: PatchOperation[]): Cause {
  return async (cluster, undo) => {
    await bootWith(cluster, node, patch);
    const wrong = await savedConfig(cluster, node);
    undo.defer(async () => {
      if (await savedConfig(cluster, node) === wrong) await bootWith(cluster, node, []);
    });
  };
}

function boot(...patch: PatchOperation[]): Cause {
  return bootNode(WORKER, ...patch);
}

function eth0(changes: object, ...others: object[]): Cause {
  const own = { interface: "eth0", addresses: [`${WORKER}/24`], routes: [DEFAULT_ROUTE] };
  return boot(set("/machine/network/interfaces", [{ ...own, ...changes }, ...others]));
}

function endpoint(host: string, ...more: PatchOperation[]): Cause {
  return boot(set("/cluster/controlPlane/endpoint", `https://${host}`), ...more);
}

function withoutKubeletKey(...patch: PatchOperation[]): Cause {
  return (cluster) =>
    bootWith(cluster, WORKER, patch, async () => {
      await Deno.remove(`${cluster.path(WORKER, "var")}/lib/kubelet/pki`, { recursive: true });
      await Deno.remove(`${cluster.path(WORKER, "state")}/kubelet-client.pem`).catch(() => {});
    });
}

/** A container cannot have a clock of its own, so the server is four days ahead instead. */
const serveFuture: Cause = async (cluster, undo) => {
  const ca = parseConfig(await savedConfig(cluster, MASTER)).config!.cluster.ca as PemPair;
  await undo.use(SERVER).behave({ ca, hours: 100 });
};

const serveOtherCa: Cause = async (_cluster, undo) => {
  const ca = await createCa({
    kind: "ecdsa-p256",
    subject: { commonName: "other" },
    now: new Date(),
  });
  await undo.use(SERVER).behave({ ca });
};

/** Gives the worker an interface whose other end is down, as soon as it runs. */
const addAdapter: Cause = (cluster, undo) =>
  eventually(() => ip("link add eth1 type veth peer spare0")(cluster, undo));

function row(code: ProblemCode, title: string, cause: Cause, more?: Partial<Failure>): Failure {
  return {
    title,
    cause,
    code,
    says: /^/,
    node: WORKER,
    asksNode: "directly",
    repair: "command",
    ...more,
  };
}

export const CONFIG_FAILURES: readonly Failure[] = [
  row(
    "network.gatewaySilent",
    "the gateway is wrong",
    eth0({ routes: [{ ...DEFAULT_ROUTE, gateway: SILENT }] }),
  ),
  row("dhcp.noAnswer", "there is no DHCP server", eth0({ dhcp: true })),
  row("network.noRoute", "the default route is missing", eth0({ routes: [] })),
  row(
    "network.addressConflict",
    "a second address is in use",
    eth0({ addresses: [`${WORKER}/24`, "10.0.2.3/24"] }),
  ),
  row("network.noInterface", "an interface does not exist", eth0({}, ETH1)),
  row("network.noCarrier", "an interface has no cable", inTurn(eth0({}, ETH1), addAdapter), {
    repair: "outside",
  }),
  row(
    "dns.noAnswer",
    "the name server is wrong",
    boot(set("/machine/network/nameservers", [SILENT])),
  ),
  row("endpoint.unreachable", "the endpoint has a wrong address", endpoint(`${SILENT}:6443`)),
  row("endpoint.unknownHost", "the endpoint has an unknown name", endpoint("nowhere.invalid:6443")),
  row(
    "endpoint.wrongName",
    "the certificate lacks the endpoint's name",
    endpoint(
      "alias.test:6443",
      set("/machine/network/extraHostEntries", [{ ip: MASTER, aliases: ["alias.test"] }]),
    ),
  ),
  row("time.wrongClock", "the clock is wrong", inTurn(serveFuture, endpoint(SERVER.host)), {
    repair: "outside",
  }),
  row(
    "endpoint.untrusted",
    "the endpoint belongs to another cluster",
    inTurn(serveOtherCa, endpoint(SERVER.host)),
  ),
  row(
    "service.exited",
    "the kubelet lacks a file",
    boot(
      set("/machine/kubelet/extraArgs", {
        "tls-cert-file": "/missing",
        "tls-private-key-file": "/missing",
      }),
    ),
  ),
  row(
    "image.previousInUse",
    "the kubelet image cannot be pulled",
    boot(set("/machine/kubelet/image", `${SERVER.host}/kubelet:v${KUBERNETES_VERSION}`)),
  ),
  row("trustd.tokenRejected", "machine.token is wrong", boot(set("/machine/token", WRONG_TOKEN))),
  row(
    "config.sysctlRefused",
    "a sysctl is invalid",
    boot(set("/machine/sysctls", { "net.core.somaxconn": "many" })),
  ),
  row(
    "config.fileRefused",
    "a file to overwrite is missing",
    boot(
      set("/machine/files", [{
        op: "overwrite",
        path: "/var/none",
        content: "a",
        permissions: 0o644,
      }]),
    ),
  ),
  row(
    "config.invalidValue",
    "a value is invalid",
    boot(set("/machine/network/nameservers", ["no address"])),
  ),
  row(
    "pod.exited",
    "the API server lacks a file",
    bootNode(
      MASTER,
      set("/cluster/apiServer/extraArgs", {
        "authentication-token-webhook-config-file": "/missing",
      }),
    ),
    { node: MASTER },
  ),
  // `why` only advises deleting a Node if a control plane node confirms that it is this worker's.
  row("kubelet.notApproved", "the kubelet has lost its key", withoutKubeletKey(), {
    asksNode: "viaControlPlane",
  }),
  row(
    "kubelet.tokenRejected",
    "cluster.token is wrong",
    withoutKubeletKey(set("/cluster/token", WRONG_TOKEN)),
    { laterAdvice: /kubelet\.notApproved/ },
  ),
];
