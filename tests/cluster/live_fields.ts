/** For each field that needs no reboot: a change, and where a user sees its effect. */
import {
  configuredImages,
  IMAGES,
  type MachineConfig,
  type SecretsBundle,
} from "$lib/config/mod.ts";
import { inspectCertificate, publicParts } from "$lib/pki/mod.ts";
import { REGISTRY_HOSTS_DIRECTORY } from "$lib/role/paths.ts";
import { laterRows } from "./live_kubernetes_fields.ts";
import {
  get,
  type Kind,
  kubectl,
  type MakeRow,
  ofProcess,
  type Probe,
  read,
  type Row,
  secret,
} from "./live_rows.ts";

export type { Kind, Probe, Row };

/** Fields that no row can test, with the reason. */
export const WITHOUT_EFFECT = {
  "cluster.podCheckpointer.image": "it is accepted for old files",
  "machine.features.podMetadataAccess": "it needs a cloud; see pod_access_test.ts",
  "machine.features.hostDNS": "it needs a second Node; see scripts_test.ts",
  "machine.features.workloadCheck": "it only changes trials; see user_pods_test.ts",
  "cluster.backup": "it needs a bucket; see backup_test.ts",
  "machine.sysfs": "it needs devices; see boot/devices_test.ts",
  "machine.volumes.existing": "it needs a disk with data; see boot/devices_test.ts",
  "machine.filesystemTrim": "it needs a disk; see boot/tuning_test.ts",
  "machine.network.ethernet": "it needs a card; see boot/tuning_test.ts",
  "machine.udev": "it needs devices; see settings/udev_test.ts",
  "machine.kubelet.nodeIP": "it needs a second network",
  "machine.watchdogTimeout": "it needs a watchdog; see guard_test.ts",
  "machine.extensionServices": "it needs an extension; see extension_config_test.ts",
  "cluster.etcd.advertisedSubnets": "it needs a second network",
  "cluster.etcd.listenSubnets": "it needs a second network",
};

/** A manifest for a web server, which has to put the request's header `X-Name` in its place. */
export const MANIFEST = (name: string): string =>
  `apiVersion: v1\nkind: Namespace\nmetadata:\n  name: ${name}\n`;

const hosts = (host: string) => read(`${REGISTRY_HOSTS_DIRECTORY}/${host}/hosts.toml`);

/** Lists the images of the running pods. containerd shows any name of an image that has several. */
const images = (node: Probe) =>
  node.kubectl(
    ...["get", "pods", "-A", "--field-selector", "status.phase=Running"],
    ...["-o", "jsonpath={.items[*].spec.containers[*].image}"],
  );

/** The last line of base64, which differs for each key. */
const endOf = (pem: string) => pem.trim().split("\n").at(-3) ?? "";

/** Another name of the local registry. */
export const ALIAS = "alias.test";
const aliasOf = (image: string) => image.replace(/^[^/]+/, ALIAS);

/**
 * @param base the configuration before and after the changes
 * @param next new secrets
 * @param other CAs that are only accepted
 * @param server the URL of a web server for `MANIFEST`
 */
export function liveFields(
  base: MachineConfig,
  { next, other, server }: { next: SecretsBundle; other: SecretsBundle; server: string },
): Row[] {
  const row = (on: Kind) => (set: Row["set"], see: Row["see"], mark: Row["mark"]): Row => (
    { on, set, see, mark }
  );
  return [
    ...machineRows(row("container"), base),
    ...secretRows(row("container"), base, next, other),
    ...clusterRows(row("container"), server),
    ...kubernetesRows(row("kubernetes"), base),
    ...laterRows(row("container"), row("kubernetes"), server),
    row("machine")(
      { "machine.time.servers": ["192.0.2.123"] },
      (node) => node.talosctl("time").catch(String),
      "192.0.2.123",
    ),
    row("machine")(
      { "machine.sysctls": { "vm.swappiness": "17" } },
      read("/proc/sys/vm/swappiness"),
      "17",
    ),
    row("container")(
      { "machine.volumes.user": { live: { volumeType: "directory" } } },
      get("volumestatus"),
      "u-live",
    ),
    row("machine")(
      { "machine.volumes.raw": { live: { provisioning: { diskSelector: { match: "false" } } } } },
      get("volumestatus"),
      "r-live",
    ),
    // A module that was loaded stays, so only a missing one can be undone.
    row("container")(
      { "machine.kernel.modules": [{ name: "live_module" }] },
      get("problems"),
      "config.moduleRefused/live_module",
    ),
    // Containers have a configured name.
    row("machine")(
      { "machine.features.stableHostname": true },
      read("/proc/sys/kernel/hostname"),
      /^talos-\w{3}-\w{3}$/m,
    ),
    // In a later step than the servers, because it restarts timed.
    row("machine")(
      { "machine.time.disabled": true },
      (node) => node.talosctl("services"),
      /^(?![^]* timed )/,
    ),
  ];
}

function machineRows(row: MakeRow, { machine }: MachineConfig): Row[] {
  const interfaces = [
    {
      interface: "uplink",
      addresses: ["10.0.2.15/24", "10.0.2.107/24"],
      mtu: 1400,
      routes: [
        { network: "0.0.0.0/0", gateway: "10.0.2.2" },
        { network: "198.51.100.0/24", gateway: "10.0.2.2" },
      ],
    },
  ];
  const network = {
    "machine.network.interfaces": interfaces,
    "machine.network.linkAliases": [{ name: "uplink", match: 'link.driver == "veth"' }],
  };
  const files = [
    { op: "create", path: "/var/live/file", permissions: 0o644, content: "created" },
    { op: "append", path: "/etc/passwd", permissions: 0o644, content: "live:x:99:99::/:/\n" },
  ];
  const pod = {
    metadata: { name: "live" },
    spec: { containers: [{ name: "live", image: IMAGES.pause }] },
  };
  /** Whether the log of a service goes to the console. Each call of the API writes one line. */
  const debugs = async (node: Probe) => {
    const before = (await node.console()).length;
    await node.talosctl("kubeconfig", "-");
    return (await node.console()).slice(before);
  };
  return [
    row({ debug: true }, debugs, /Kubeconfig/),
    row(
      { "machine.certSANs": [...machine.certSANs, "live.test"] },
      (node) => node.certificate(50000),
      "live.test",
    ),
    row(
      { "machine.network.hostname": "renamed.live.test" },
      read("/proc/sys/kernel/hostname"),
      "renamed",
    ),
    row(network, get("addresses"), "10.0.2.107/24"),
    row(network, get("routes"), "198.51.100.0/24"),
    row(network, get("links"), "mtu: 1400"),
    row(
      { "machine.network.nameservers": ["10.0.2.3", "192.0.2.53"] },
      read("/etc/resolv.conf"),
      "192.0.2.53",
    ),
    row(
      { "machine.network.searchDomains": ["searched.test"] },
      read("/etc/resolv.conf"),
      "search searched.test",
    ),
    row(
      {
        "machine.network.searchDomains": ["searched.test"],
        "machine.network.disableSearchDomain": true,
        "machine.network.hostname": "renamed.live.test",
      },
      read("/etc/resolv.conf"),
      /^search searched\.test$/m,
    ),
    row(
      { "machine.network.extraHostEntries": [{ ip: "192.0.2.9", aliases: ["entry"] }] },
      read("/etc/hosts"),
      "192.0.2.9 entry",
    ),
    row(
      {
        "machine.network.firewall": {
          ingress: "accept",
          rules: [{ portSelector: { protocol: "tcp", ports: ["7777"] }, ingress: [] }],
        },
      },
      read("/system/run/firewall.nft"),
      "tcp dport { 7777 } drop",
    ),
    row(
      { "machine.metrics": { address: "10.0.2.15", port: 9101 } },
      (node) => node.fetch(9101, "/metrics").catch(String),
      "# HELP",
    ),
    row(
      { "machine.logging": { destinations: [{ endpoint: "tcp://127.0.0.1:5140" }] } },
      get("problems"),
      "Cannot send logs to tcp://127.0.0.1:5140",
    ),
    row(
      {
        "machine.features.kubernetesTalosAPIAccess": {
          enabled: true,
          allowedRoles: ["os:reader"],
          allowedKubernetesNamespaces: ["kube-system"],
        },
      },
      (node) => node.certificate(50000),
      "talos.default",
    ),
    row({ "machine.files": files }, read("/var/live/file"), "created"),
    row({ "machine.files": files }, read("/etc/passwd"), "live:x:99"),
    row(
      { "machine.pods": [JSON.stringify(pod)] },
      read("/etc/kubernetes/manifests/pod_default_live.json"),
      IMAGES.pause,
    ),
    row(
      { "machine.env": { ...machine.env, LIVE: "set" } },
      ofProcess(/containerd .*--config/, "environ"),
      "LIVE=set",
    ),
    row(
      { "machine.sysctls": { "net.core.somaxconn": "1234" } },
      read("/proc/sys/net/core/somaxconn"),
      "1234",
    ),
    row(
      { "machine.registries.mirrors": { "live.test": { endpoints: ["https://mirror.test"] } } },
      hosts("live.test"),
      "mirror.test",
    ),
    row(
      { "machine.registries.config": { "other.test": { tls: { insecureSkipVerify: true } } } },
      hosts("other.test"),
      "skip_verify",
    ),
  ];
}

/** Each new key comes with the old one as an accepted key, as a node requires. */
function secretRows(
  row: MakeRow,
  { machine, cluster }: MachineConfig,
  next: SecretsBundle,
  other: SecretsBundle,
): Row[] {
  const accepted = (...cas: ({ crt: string } | undefined)[]) => cas.map((ca) => ({ crt: ca!.crt }));
  const before = (pair: SecretsBundle["ca"], old: string) => ({ ...pair, crt: pair.crt + old });
  const machineCas = {
    "machine.ca": next.ca,
    "machine.acceptedCAs": accepted(machine.ca, other.ca),
  };
  const clusterCas = {
    "cluster.ca": next.kubernetesCa,
    "cluster.acceptedCAs": accepted(cluster.ca, other.kubernetesCa),
  };
  const key = next.serviceAccountKey! + publicParts(cluster.serviceAccount!.key).join("");
  const bootstrap = read("/etc/kubernetes/bootstrap-kubeconfig");
  const aescbc = next.secretboxEncryptionSecret!;
  const secretbox = other.secretboxEncryptionSecret!;
  return [
    row(
      { "machine.token": next.machineToken },
      (node) => node.askTrustd(next.machineToken),
      "accepted",
    ),
    row(machineCas, (node) => node.login(next.ca), "accepted"),
    row(machineCas, (node) => node.login(other.ca), "accepted"),
    row({ "cluster.token": next.bootstrapToken }, bootstrap, next.bootstrapToken),
    row({ "cluster.aescbcEncryptionSecret": aescbc }, secret("encryptionconfig.yaml"), aescbc),
    row(
      { "cluster.secretboxEncryptionSecret": secretbox },
      secret("encryptionconfig.yaml"),
      secretbox,
    ),
    row(
      { "cluster.encryptionKeys": [{ provider: "secretbox", name: "named", secret: secretbox }] },
      secret("encryptionconfig.yaml"),
      "name: named",
    ),
    row(clusterCas, read("/etc/kubernetes/pki/ca.crt"), endOf(next.kubernetesCa.crt)),
    row(clusterCas, secret("ca.crt"), endOf(other.kubernetesCa.crt)),
    row(
      { "cluster.aggregatorCA": before(next.aggregatorCa!, cluster.aggregatorCA!.crt) },
      secret("aggregator-ca.crt"),
      endOf(next.aggregatorCa!.crt),
    ),
    row(
      { "cluster.serviceAccount": { key } },
      secret("service-account.key"),
      endOf(next.serviceAccountKey!),
    ),
    row(
      { "cluster.etcd.ca": before(next.etcdCa, cluster.etcd!.ca.crt) },
      secret("etcd-client-ca.crt"),
      endOf(next.etcdCa.crt),
    ),
  ];
}

function clusterRows(row: MakeRow, server: string): Row[] {
  const settings = get("kubernetescontrolplaneconfigs");
  const manifests = get("manifests");
  const extras = (node: Probe) =>
    node.talosctl("get", "manifests", "--namespace", "extras", "-o", "yaml");
  const kubelet = read("/etc/kubernetes/kubelet.yaml");
  const kubeconfig = (node: Probe) => node.talosctl("kubeconfig", "-");
  const lifetime = async (node: Probe) => {
    const pem = atob(/client-certificate-data: (\S+)/.exec(await kubeconfig(node))![1]!);
    return `days: ${
      Math.round((inspectCertificate(pem).notAfter.getTime() - Date.now()) / 864e5)
    }.`;
  };
  const cni = { name: "custom", urls: [`${server}/network`] };
  return [
    row(
      { "cluster.controlPlane.endpoint": "https://10.0.2.107:7443" },
      kubeconfig,
      "10.0.2.107:7443",
    ),
    row(
      { "machine.features.kubePrism": { enabled: true, port: 7446 } },
      read("/etc/kubernetes/bootstrap-kubeconfig"),
      "127.0.0.1:7446",
    ),
    row(
      { "cluster.controlPlane.localAPIServerPort": 7443 },
      read("/system/secrets/kubernetes/kube-scheduler/kubeconfig"),
      "127.0.0.1:7443",
    ),
    row({ "cluster.clusterName": "renamed" }, kubeconfig, "admin@renamed"),
    row({ "cluster.network.cni": cni }, extras, "name: network"),
    row({ "cluster.allowSchedulingOnControlPlanes": false }, kubelet, "registerWithTaints"),
    row({ "cluster.network.dnsDomain": "live.local" }, kubelet, "live.local"),
    row({ "cluster.network.podSubnets": ["10.200.0.0/16"] }, settings, "10.200.0.0/16"),
    row({ "cluster.network.serviceSubnets": ["10.201.0.0/16"] }, settings, "10.201.0.0/16"),
    // The image of kube-proxy that is compiled here has no iptables to run this mode.
    row({ "cluster.proxy.mode": "iptables" }, settings, "iptables"),
    row({ "cluster.proxy.disabled": true }, manifests, /^(?![^]*id: \S*kube-proxy)/),
    row(
      {
        "cluster.extraManifests": [`${server}/extra`],
        "cluster.extraManifestHeaders": { "X-Name": "from-header" },
      },
      extras,
      "name: from-header",
    ),
    row(
      { "cluster.inlineManifests": [{ name: "a", contents: MANIFEST("inline") }] },
      extras,
      "name: inline",
    ),
    row({ "cluster.adminKubeconfig.certLifetime": 3 * 864e5 }, lifetime, "days: 3."),
    row({ "machine.kubelet.registerWithFQDN": true }, async (node) => {
      const pem = await read("/var/lib/kubelet/pki/kubelet-client-current.pem")(node);
      return inspectCertificate(pem).subject.commonName ?? "";
    }, "renamed.live.test"),
  ];
}

function kubernetesRows(row: MakeRow, base: MachineConfig): Row[] {
  const configured = configuredImages(base);
  const image = (field: string, name: string, see: Row["see"] = images) =>
    row({ [field]: aliasOf(name) }, see, aliasOf(name).replace(/[:@].*/, ""));
  const volumes = [{ hostPath: "/var/log", mountPath: "/live-volume", readonly: true }];
  const components = {
    apiServer: /\/kube-apiserver /,
    controllerManager: /\/kube-controller-manager /,
    scheduler: /\/kube-scheduler /,
  } as const;
  const mount = {
    source: "/var/live-mount",
    destination: "/var/live-mount",
    type: "bind",
    options: ["rw"],
  };
  const proxy = /\/kube-proxy /;
  return [
    image("machine.kubelet.image", configured.kubelet, read("/var/lib/kubelet/last-image")),
    row({ "machine.kubelet.extraArgs": { "max-pods": "77" } }, kubectl("nodes"), 'pods: "77"'),
    row(
      { "machine.kubelet.extraMounts": [mount] },
      ofProcess(/kubelet .*--config/, "mountinfo"),
      "live-mount",
    ),
    row({ "machine.env": { LIVE: "set" } }, ofProcess(/\/etcd /, "environ"), "LIVE=set"),
    row(
      { "cluster.etcd.extraArgs": { "snapshot-count": "20000" } },
      ofProcess(/\/etcd /, "cmdline"),
      "--snapshot-count=20000",
    ),
    ...Object.entries(components).flatMap(([name, command]) => [
      image(`cluster.${name}.image`, configured[name as keyof typeof components]),
      row({ [`cluster.${name}.extraArgs`]: { v: "1" } }, ofProcess(command, "cmdline"), "--v=1"),
      row(
        { [`cluster.${name}.extraVolumes`]: volumes },
        ofProcess(command, "mountinfo"),
        "live-volume",
      ),
    ]),
    row(
      {
        "cluster.apiServer.certSANs": [...base.cluster.apiServer?.certSANs ?? [], "kube.live.test"],
      },
      (node) => node.certificate(6443),
      "kube.live.test",
    ),
    image("cluster.proxy.image", configured.proxy),
    row({ "cluster.proxy.extraArgs": { v: "1" } }, ofProcess(proxy, "cmdline"), "--v=1"),
    image("cluster.coreDNS.image", IMAGES.coreDns, kubectl("deployments", "-n", "kube-system")),
    row(
      { "cluster.allowSchedulingOnMasters": false },
      kubectl("nodes"),
      "key: node-role.kubernetes.io/control-plane",
    ),
  ];
}
