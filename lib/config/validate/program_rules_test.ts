import assert from "node:assert/strict";
import type { Program } from "../kubernetes/releases.ts";
import { checkArguments, fileFault } from "./program_rules.ts";

Deno.test("checkArguments() leaves out flags, gates and plugins of older Kubernetes versions", () => {
  const { accepted, obsolete, unknown } = checkArguments("kube-apiserver", {
    "cloud-provider": "external",
    "--event-ttl": "2h",
    "feature-gates": "ServerSideApply=true, AllBeta=true,kube:AllAlpha=false",
    "enable-admission-plugins": "PodSecurityPolicy",
  }, []);
  assert.deepEqual(accepted, {
    "event-ttl": "2h",
    "feature-gates": "AllBeta=true,kube:AllAlpha=false",
  });
  assert.deepEqual(obsolete.map(({ path }) => path[0]), [
    "cloud-provider",
    "feature-gates",
    "enable-admission-plugins",
  ]);
  assert.deepEqual(unknown, []);
});

Deno.test("checkArguments() leaves out a feature gate that is locked to one value", () => {
  const { accepted, obsolete } = checkArguments(
    "kubelet",
    {
      "feature-gates": "SidecarContainers=false",
    },
    [],
    "1.35.4",
  );
  assert.deepEqual(accepted, {});
  assert.match(obsolete[0]?.message ?? "", /SidecarContainers is locked to true/);
});

const REJECTED: readonly [program: Program, flag: string, value: string, says: RegExp][] = [
  ["kubelet", "rotate-server-certificates", "yes", /expected true or false, got "yes"/],
  ["kubelet", "max-pods", "many", /expected an integer/],
  ["kube-apiserver", "request-timeout", "60", /expected a duration such as 30s/],
  ["kubelet", "feature-gate", "AllBeta=true", /did you mean "feature-gates"/],
  ["kube-apiserver", "leader-elect", "true", /no such flag/],
  ["kubelet", "node-labels", "a=b,node-role.kubernetes.io/worker=", /use "kubectl label node"/],
  ["kubelet", "node-labels", "node role=a", /"node role" is not a valid label key/],
  ["kube-scheduler", "v", "debug", /expected an integer/],
  ["kubelet", "node-labels", 'role=""', /not a valid label value/],
  ["kube-scheduler", "kube-api-qps", "abc", /expected a number, got "abc"/],
  ["kube-apiserver", "audit-log-batch-max-size", "1k", /expected an integer/],
  ["kube-apiserver", "bind-address", "eth0", /expected an IP address/],
  ["kube-apiserver", "bind-address", "10.0.0.5", /expected 0\.0\.0\.0 or :: .* got "10\.0\.0\.5"/],
  ["kubelet", "healthz-bind-address", "10.0.0.5", /expected 0\.0\.0\.0 or :: or 127\.0\.0\.1/],
  ["kubelet", "healthz-port", "0", /expected 10248 so that the node can reach this component/],
  ["kube-apiserver", "service-node-port-range", "30000:32767", /such as 30000-32767/],
  ["kube-scheduler", "leader-elect-lease-duration", "8s", /\(8s\) must be greater than .*\(10s\)/],
  ["kube-scheduler", "leader-elect-retry-period", "10s", /must be at least 1\.25 times/],
  ["kube-proxy", "metrics-bind-address", ":10249", /such as 0\.0\.0\.0:10249, got ":10249"/],
  [
    "kube-proxy",
    "nodeport-addresses",
    "10.0.0.5",
    /not a network in CIDR notation; use 10\.0\.0\.5\/32/,
  ],
  ["kube-proxy", "detect-local-mode", "ClusterCidr", /expected BridgeInterface or ClusterCIDR/],
  ["kubelet", "system-reserved", "memory=1GB", /such as memory=500Mi, got "memory=1GB"/],
  ["kubelet", "eviction-hard", "memory.available<1GB", /such as memory\.available<100Mi/],
  ["kubelet", "container-log-max-size", "10MB", /a size such as 10Mi/],
  ["kubelet", "node-ip", "10.0.0.0/8", /"10\.0\.0\.0\/8" is not an IP address/],
  ["kubelet", "register-with-taints", "a=b:Never", /use the format key=value:NoSchedule/],
  ["kubelet", "cgroup-driver", "systemd", /expected cgroupfs, got "systemd"/],
  ["kube-apiserver", "tls-min-version", "TLS1.2", /expected VersionTLS10 or VersionTLS11 or /],
  ["kube-apiserver", "oidc-issuer-url", "http://dex", /expected an https:\/\/ URL/],
  ["kube-apiserver", "authorization-mode", "rbac", /unknown authorization mode "rbac"; use /],
  ["kube-apiserver", "tls-cipher-suites", "ECDHE-RSA-AES128-GCM-SHA256", /use names such as TLS_/],
  ["kubelet", "tls-cipher-suites", "TLS_RSA_WITH_AES_256_CBC_SHA384", /unknown cipher suite/],
  [
    "kube-scheduler",
    "tls-cipher-suites",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    /HTTP\/2 requires TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256/,
  ],
  ["etcd", "cipher-suites", "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", /HTTP\/2 requires/],
  ["kube-apiserver", "runtime-config", "rbac/v1=true", /unknown API group "rbac"/],
  ["kubelet", "container-log-max-files", "1", /expected 2 or more, got "1"/],
  ["kubelet", "eviction-hard", "memory.available=1Gi", /such as memory\.available<100Mi/],
  [
    "kubelet",
    "feature-gates",
    "CPUCFSQuotaPeriod=true",
    /unknown feature gate "CPUCFSQuotaPeriod"/,
  ],
  ["kubelet", "authorization-mode", "RBAC", /expected AlwaysAllow or Webhook, got "RBAC"/],
  ["kubelet", "cpu-manager-policy", "Static", /expected none or static, got "Static"/],
  ["kubelet", "image-gc-high-threshold", "75", /\(75\) must be greater than image-gc-low/],
  ["etcd", "log-level", "warning", /expected debug or info or warn or /],
  ["etcd", "heartbeat-interval", "500", /election-timeout \(1000\) must be at least 5 times/],
  ["kubelet", "topology-manager-policy", "best_effort", /expected best-effort or none or /],
  ["kube-controller-manager", "controllers", "*,-nodeipan", /did you mean "nodeipam"/],
  ["kube-proxy", "proxy-mode", "userspace", /expected iptables or ipvs or nftables/],
];
for (const [program, flag, value, says] of REJECTED) {
  Deno.test(`checkArguments() rejects --${flag}=${value} of ${program}`, () => {
    const { obsolete, unknown } = checkArguments(program, { [flag]: value }, []);
    assert.deepEqual(obsolete, []);
    assert.match(unknown.map(({ message }) => message).join(), says);
  });
}

Deno.test("checkArguments() does not require the cipher suite of HTTP/2 for kube-apiserver, or for a kubelet with TLS 1.3", () => {
  const args = { "tls-cipher-suites": "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384" };
  for (const program of ["kube-apiserver", "kubelet"] as const) {
    assert.deepEqual(checkArguments(program, args, []).accepted, args);
  }
  const older = { ...args, "tls-min-version": "VersionTLS12" };
  assert.equal(checkArguments("kubelet", older, []).unknown.length, 1);
});

Deno.test("checkArguments() accepts addresses, taints and thresholds", () => {
  const args = {
    "eviction-hard": "memory.available<100Mi,nodefs.available<10%",
    "image-gc-high-threshold": "75",
    "image-gc-low-threshold": "70",
    "node-ip": "10.0.0.5,fd00::5",
    "register-with-taints": "node-role.kubernetes.io/master=:NoSchedule,a:NoExecute",
  };
  assert.deepEqual(checkArguments("kubelet", args, []).accepted, args);
});

Deno.test("checkArguments() accepts --authorization-mode=Webhook of the kubelet without other flags", () => {
  const args = { "authorization-mode": "Webhook" };
  const checked = checkArguments("kubelet", args, []);
  assert.deepEqual(checked, { accepted: args, obsolete: [], unknown: [] });
});

Deno.test("checkArguments() accepts addresses, networks and numbers for kube-proxy and leader election", () => {
  const proxy = {
    "detect-local-mode": "NodeCIDR",
    "healthz-bind-address": "0.0.0.0",
    "kube-api-qps": "7.5",
    "metrics-bind-address": "[::]:10249",
    "nodeport-addresses": "10.0.0.0/8,fd00::/8",
  };
  assert.deepEqual(checkArguments("kube-proxy", proxy, []).accepted, proxy);
  const election = { "leader-elect-lease-duration": "1m", "leader-elect-renew-deadline": "40s" };
  assert.deepEqual(checkArguments("kube-scheduler", election, []).accepted, election);
});

Deno.test("fileFault() refuses KMS providers of version 1 unless the feature gate is set", () => {
  const volumes = [{ hostPath: "/var/kms", mountPath: "/kms" }];
  const faultOf = (version: string, hasKmsV1: boolean) => {
    const content = `providers:\n  - kms:\n      name: vault\n${version}  - identity: {}\n`;
    const files = [{ path: "/var/kms/a.yaml", permissions: 0o644, content }];
    return fileFault("encryption-provider-config", "/kms/a.yaml", volumes, files, hasKmsV1);
  };
  assert.match(
    faultOf("", false) ?? "",
    /uses a KMS v1 provider; set apiVersion: v2 on the provider/,
  );
  assert.equal(faultOf("", true), undefined);
  assert.equal(faultOf("      apiVersion: v2\n", false), undefined);
});

Deno.test("checkArguments() accepts the cipher suites of the CIS benchmarks", () => {
  const args = {
    "tls-cipher-suites": "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305,TLS_RSA_WITH_AES_128_GCM_SHA256," +
      "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA,TLS_AES_256_GCM_SHA384",
  };
  assert.deepEqual(checkArguments("kube-apiserver", args, []).accepted, args);
});

Deno.test("checkArguments() accepts former and current names of controllers", () => {
  const args = { controllers: "*,-nodeipam,-cloud-node-lifecycle,token-cleaner-controller" };
  assert.deepEqual(checkArguments("kube-controller-manager", args, []).accepted, args);
});

Deno.test("fileFault() requires a writable directory for the audit log", () => {
  const volume = { hostPath: "/var/log/audit", mountPath: "/audit" };
  const faultOf = (readonly: boolean) =>
    fileFault("audit-log-path", "/audit/kube.log", [{ ...volume, readonly }]);
  assert.match(faultOf(true) ?? "", /is not in a writable directory mounted by extraVolumes/);
  assert.equal(faultOf(false), undefined);
});

Deno.test("fileFault() checks the deepest of nested volumes, in any order", () => {
  const outer = { hostPath: "/var/outer", mountPath: "/a" };
  const inner = { hostPath: "/var/inner", mountPath: "/a/b", readonly: true };
  const files = ["/var/outer/b/x", "/var/inner/x"]
    .map((path) => ({ path, permissions: 0o600, content: "" }));
  for (const volumes of [[outer, inner], [inner, outer]]) {
    const faultOf = (flag: string, path: string) => fileFault(flag, path, volumes, files);
    assert.match(
      faultOf("audit-policy-file", "/a/b/x") ?? "",
      /cannot read \/var\/inner\/x unless its permissions/,
    );
    assert.match(faultOf("audit-log-path", "/a/b/log") ?? "", /is not in a writable directory/);
    assert.equal(faultOf("audit-log-path", "/a/log"), undefined);
  }
});

Deno.test("checkArguments() accepts the labels that a kubelet may set", () => {
  const labels = "a=b,topology.kubernetes.io/zone=z,node.kubernetes.io/instance-type=t,x.org/a=";
  const { accepted, unknown } = checkArguments("kubelet", { "node-labels": labels }, []);
  assert.deepEqual([accepted, unknown], [{ "node-labels": labels }, []]);
});

const IGNORED: readonly [program: Program, flag: string, value: string][] = [
  ["kubelet", "cloud-provider", "aws"],
  ["kubelet", "rotate-server-certificates", "false"],
  ["kubelet", "eviction-soft", "memory.available<500Mi"],
  ["kube-proxy", "detect-local-mode", "BridgeInterface"],
  ["kubelet", "enforce-node-allocatable", "system-reserved"],
  ["kubelet", "feature-gates", "GracefulNodeShutdown=false"],
  ["kube-controller-manager", "port", "0"],
  ["kube-apiserver", "runtime-config", "settings.k8s.io/v1alpha1=true"],
  ["kube-apiserver", "runtime-config", "batch/v2alpha1=true"],
  ["kube-scheduler", "show-hidden-metrics-for-version", "1.19"],
  ["etcd", "debug", "true"],
  ["etcd", "logger", "capnslog"],
  ["etcd", "force-new-cluster", "true"],
  ["kube-apiserver", "audit-log-version", "audit.k8s.io/v1beta1"],
  ["kube-apiserver", "authorization-mode", "Webhook"],
  ["kube-apiserver", "cors-allowed-origins", ".*"],
  ["kube-apiserver", "enable-admission-plugins", "EventRateLimit"],
  ["kube-apiserver", "oidc-username-claim", "email"],
  ["kube-scheduler", "leader-elect-resource-lock", "endpointsleases"],
];
for (const [program, flag, value] of IGNORED) {
  Deno.test(`checkArguments() leaves out --${flag}=${value} of ${program}`, () => {
    const { accepted, obsolete, unknown } = checkArguments(program, { [flag]: value }, []);
    assert.deepEqual([accepted, obsolete.length, unknown], [{}, 1, []]);
  });
}

Deno.test("checkArguments() accepts flags and plugins together with the flags that they require", () => {
  const args = {
    "admission-control-config-file": "/etc/kubernetes/admission.yaml",
    "cors-allowed-origins": "http://localhost,//example\\.com(:|$)",
    "enable-admission-plugins": "NodeRestriction,EventRateLimit",
    "oidc-client-id": "kubernetes",
    "oidc-issuer-url": "https://dex.example",
  };
  assert.deepEqual(checkArguments("kube-apiserver", args, []).accepted, args);
});

Deno.test("checkArguments() silently leaves out flags with an empty value", () => {
  const openId = { "oidc-client-id": "", "oidc-issuer-url": "", "oidc-groups-claim": "" };
  const args = { ...openId, "service-account-issuer": "" };
  assert.deepEqual(checkArguments("kube-apiserver", args, []), {
    accepted: {},
    obsolete: [],
    unknown: [],
  });
});

Deno.test("checkArguments() knows the flags that both kubelet and kube-apiserver have", () => {
  for (const program of ["kubelet", "kube-apiserver"] as const) {
    assert.deepEqual(checkArguments(program, { v: "4", "tls_min_version": "VersionTLS13" }, []), {
      accepted: { v: "4", "tls-min-version": "VersionTLS13" },
      obsolete: [],
      unknown: [],
    });
  }
});

const RENAMED: readonly [program: Program, flag: string, name: string, value: string][] = [
  ["kube-apiserver", "admission-control", "enable-admission-plugins", "NodeRestriction"],
  ["kube-apiserver", "service-account-api-audiences", "api-audiences", "vault"],
  [
    ...["kube-controller-manager", "experimental-cluster-signing-duration"] as const,
    ...["cluster-signing-duration", "24h"] as const,
  ],
  ["etcd", "log-output", "log-outputs", "stderr"],
];
for (const [program, flag, name, value] of RENAMED) {
  Deno.test(`checkArguments() uses --${name} instead of --${flag} of ${program}`, () => {
    const { accepted, obsolete, unknown } = checkArguments(program, { [flag]: value }, []);
    assert.deepEqual([accepted, unknown], [{ [name]: value }, []]);
    assert.match(obsolete[0]?.message ?? "", new RegExp(`has been renamed to ${name}$`));
  });
}

Deno.test("checkArguments() accepts API versions and resources in runtime-config", () => {
  const value = "api/all=true,batch/v1beta1=false,policy/v1beta1/podsecuritypolicies=true";
  assert.deepEqual(checkArguments("kube-apiserver", { "runtime-config": value }, []), {
    accepted: { "runtime-config": value },
    obsolete: [],
    unknown: [],
  });
});
