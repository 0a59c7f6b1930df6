import assert from "node:assert/strict";
import { parse } from "yaml";
import { generateConfigs } from "../generate/configs.ts";
import { createSecrets } from "../generate/secrets.ts";
import { parseConfig } from "../parse.ts";
import { unifiedDiff } from "./diff.ts";
import { applyPatch, mergeChanges, parsePatch, type PatchOperation } from "./patch.ts";

const secrets = await createSecrets({ now: new Date("2024-01-01T00:00:00Z") });
const { controlplane } = generateConfigs({
  clusterName: "prod",
  endpoint: "https://10.0.0.1:6443",
  secrets,
});

/** Returns the lines that a patch removes and adds. */
function changed(text: string, patch: PatchOperation[]): string[] {
  const result = applyPatch(text, patch);
  assert.deepEqual(parseConfig(result).errors, []);
  return unifiedDiff(text, result).split("\n").filter((line) => /^[-+]/.test(line));
}

const CASES: { name: string; patch: PatchOperation[]; want: string[] }[] = [
  {
    name: "one line for a scalar, and keeps its comment",
    patch: [{ op: "replace", path: "/machine/install/disk", value: "/dev/vda" }],
    want: [
      "-        disk: /dev/sda # The disk for the operating system.",
      "+        disk: /dev/vda # The disk for the operating system.",
    ],
  },
  {
    name: "a new key in a mapping",
    patch: [{ op: "add", path: "/machine/install/extraKernelArgs", value: ["panic=5"] }],
    want: ["+        extraKernelArgs:", "+            - panic=5"],
  },
  {
    name: "a key in an empty mapping",
    patch: [{ op: "add", path: "/machine/network/hostname", value: "node-a" }],
    want: ["-    network: {}", "+    network:", "+        hostname: node-a"],
  },
  {
    name: "a new section",
    patch: [{ op: "add", path: "/machine/sysctls", value: { "net.ipv4.ip_forward": "1" } }],
    want: ["+    sysctls:", '+        net.ipv4.ip_forward: "1"'],
  },
  {
    name: "an item at the end of a list",
    patch: [{ op: "add", path: "/cluster/network/podSubnets/-", value: "fd00::/56" }],
    want: ["+            - fd00::/56"],
  },
  {
    name: "an item at the start of a list",
    patch: [{ op: "add", path: "/cluster/network/podSubnets/0", value: "fd00::/56" }],
    want: ["+            - fd00::/56"],
  },
  {
    name: "an item of a list in flow style",
    patch: [{ op: "add", path: "/machine/certSANs/-", value: "10.9.8.7" }],
    want: [
      "-    certSANs: [] # Additional names and addresses in the Talos API certificate.",
      "+    certSANs: # Additional names and addresses in the Talos API certificate.",
      "+        - 10.9.8.7",
    ],
  },
  {
    name: "a removed key and the comment above it",
    patch: [{ op: "remove", path: "/cluster/serviceAccount" }],
    want: [],
  },
];

for (const { name, patch, want } of CASES) {
  Deno.test(`applyPatch() changes only ${name}`, () => {
    const lines = changed(controlplane, patch);
    if (want.length > 0) assert.deepEqual(lines, want);
    else assert.ok(lines.length === 3 && lines.every((line) => line.startsWith("-")), `${lines}`);
  });
}

Deno.test("applyPatch() throws when one operation of a patch fails", () => {
  const patch = parsePatch(`[
    {"op": "replace", "path": "/machine/token", "value": "x"},
    {"op": "remove", "path": "/machine/nothing"}
  ]`);
  assert.throws(() => applyPatch(controlplane, patch), /nonexistent property/);
  assert.throws(
    () => applyPatch(controlplane, [{ op: "test", path: "/debug", value: true }]),
    /test failed/,
  );
});

Deno.test("applyPatch() edits flow collections, block scalars and aliases", () => {
  const text = [
    "# top",
    "version: v1alpha1",
    "machine: {type: join, token: a, certSANs: [x, y]} # flow",
    "cluster:",
    "  controlPlane: &cp",
    "    endpoint: https://1.2.3.4:6443",
    "  extraManifests:",
    "  - a # first",
    "  - |",
    "    b",
    "  other: *cp",
    "",
  ].join("\n");
  const patch: PatchOperation[] = [
    { op: "add", path: "/machine/certSANs/1", value: "z" },
    { op: "remove", path: "/cluster/extraManifests/1" },
    { op: "add", path: "/cluster/clusterName", value: "multi\nline" },
    { op: "replace", path: "/cluster/other", value: { endpoint: "https://4.3.2.1" } },
  ];
  const { config, errors } = parseConfig(applyPatch(text, patch));
  assert.deepEqual(errors, []);
  assert.deepEqual(config?.machine.certSANs, ["x", "z", "y"]);
  assert.deepEqual(config?.cluster.extraManifests, ["a"]);
  assert.equal(config?.cluster.clusterName, "multi\nline");
  assert.equal(config?.cluster.controlPlane.endpoint, "https://1.2.3.4:6443");
  assert.match(applyPatch(text, patch), /^# top\n/);
});

const SHARED = `# A YAML anchor defines the names once and uses them twice.
version: v1alpha1
machine:
  type: controlplane
  # names of the load balancer
  certSANs: &names
    - api.lab.example # the balancer
  kubelet:
    extraArgs: &args
      v: "2" # verbose
      node-ip: 10.8.0.1
  install: {disk:   /dev/vda}
cluster:
  controlPlane:
    endpoint: https://10.8.0.10:6443
  apiServer:
    certSANs: *names # the same
    extraArgs:
      <<: *args # and more
      profiling: "false"
  scheduler:
    extraArgs: *args
  extraManifests:
    - &url https://lab.example/a.yaml
    - *url
`;

for (
  const { name, patch, want } of [
    {
      name: "the alias of a changed anchor keeps the old value",
      patch: [{ op: "add", path: "/machine/certSANs/-", value: "node-1.lab.example" }],
      want: [
        "+    - node-1.lab.example",
        "-    certSANs: *names # the same",
        "+    certSANs: # the same",
        "+      - api.lab.example",
      ],
    },
    {
      name: "the anchor of a changed alias keeps its value",
      patch: [{ op: "add", path: "/cluster/apiServer/certSANs/0", value: "b" }],
      want: [
        "-    certSANs: *names # the same",
        "+    certSANs: # the same",
        "+      - b",
        "+      - api.lab.example",
      ],
    },
    {
      name: "a merged mapping overrides a key",
      patch: [{ op: "replace", path: "/cluster/apiServer/extraArgs/v", value: "4" }],
      want: ['+      v: "4"'],
    },
    {
      name: "a merged mapping gets a key",
      patch: [{ op: "add", path: "/cluster/apiServer/extraArgs/x", value: "4" }],
      want: ['+      x: "4"'],
    },
    {
      name: "a merged mapping loses a key",
      patch: [{ op: "remove", path: "/cluster/apiServer/extraArgs/node-ip" }],
      want: ["-      <<: *args # and more", '+      v: "2"'],
    },
    {
      name: "a removed anchor leaves its value where it is used",
      patch: [{ op: "remove", path: "/machine/kubelet" }],
      want: [
        "-  kubelet:",
        "-    extraArgs: &args",
        '-      v: "2" # verbose',
        "-      node-ip: 10.8.0.1",
        "-      <<: *args # and more",
        '+      v: "2"',
        "+      node-ip: 10.8.0.1",
        "-    extraArgs: *args",
        "+    extraArgs:",
        '+      v: "2"',
        "+      node-ip: 10.8.0.1",
      ],
    },
    {
      name: "the alias of a changed list item keeps the old value",
      patch: [{ op: "replace", path: "/cluster/extraManifests/0", value: "https://b" }],
      want: [
        "-    - &url https://lab.example/a.yaml",
        "-    - *url",
        "+    - https://b",
        "+    - https://lab.example/a.yaml",
      ],
    },
  ] as { name: string; patch: PatchOperation[]; want: string[] }[]
) {
  Deno.test(`applyPatch() changes only what a patch names: ${name}`, () => {
    assert.deepEqual(changed(SHARED, patch).sort(), want.sort());
  });
}

Deno.test("applyPatch() creates a missing list for its first item", () => {
  const path = "/machine/network/nameservers/-";
  const step = (value: string): PatchOperation => ({ op: "add", path, value });
  const source = "machine:\n  network: {}\n";
  assert.deepEqual(parse(applyPatch(source, [step("10.0.0.1"), step("10.0.0.2")])), {
    machine: { network: { nameservers: ["10.0.0.1", "10.0.0.2"] } },
  });
});

Deno.test("applyPatch() sets a missing field with replace, but not below a missing one", () => {
  const time: PatchOperation = {
    op: "replace",
    path: "/machine/time",
    value: { servers: ["10.8.0.2"] },
  };
  assert.deepEqual(changed(SHARED, [time]), [
    "+  time:",
    "+    servers:",
    "+      - 10.8.0.2",
  ]);
  assert.throws(
    () => applyPatch(SHARED, [{ ...time, path: "/machine/time/servers" }]),
    /^SyntaxError: Cannot apply patch: replace \/machine\/time\/servers: /,
  );
});

Deno.test("applyPatch() copies values instead of sharing them by reference", () => {
  const patch: PatchOperation[] = [
    { op: "copy", from: "/machine/certSANs", path: "/cluster/apiServer/certSANs" },
    { op: "add", path: "/cluster/apiServer/certSANs/-", value: "only-here" },
  ];
  const { config } = parseConfig(applyPatch(SHARED, patch));
  assert.deepEqual(config?.machine.certSANs, ["api.lab.example"]);
  // The patch itself stays the same, since it is applied to one node after the other.
  const added: PatchOperation[] = [
    { op: "add", path: "/machine/time", value: { servers: ["a"] } },
    { op: "add", path: "/machine/time/servers/-", value: "b" },
  ];
  assert.equal(applyPatch(SHARED, added), applyPatch(SHARED, added));
});

Deno.test("applyPatch() merges a partial configuration", () => {
  const source = `machine:
  certSANs: [a.test] # names
  network:
    interfaces:
      - interface: eth0
        dhcp: true
  time: { disabled: true }
cluster:
  network:
    podSubnets: [10.244.0.0/16]
`;
  const patch = parsePatch(`
machine:
  certSANs: [a.test, b.test]
  kubelet: { extraArgs: { v: 4 } }
  network:
    hostname: null
    interfaces:
      - { interface: eth0, mtu: 1400 }
      - { interface: eth1, dhcp: false }
  time: { $patch: delete }
cluster: { network: { podSubnets: [10.0.0.0/16] } }
`);
  const result = applyPatch(source, patch);
  assert.deepEqual(parse(result), {
    machine: {
      certSANs: ["a.test", "b.test"],
      network: {
        interfaces: [
          { interface: "eth0", dhcp: true, mtu: 1400 },
          { interface: "eth1", dhcp: false },
        ],
      },
      kubelet: { extraArgs: { v: 4 } },
    },
    cluster: { network: { podSubnets: ["10.0.0.0/16"] } },
  });
  assert.match(result, /# names/);
  assert.equal(applyPatch(result, patch), result, "a second time changes nothing");
});

Deno.test("applyPatch() removes an interface that a partial configuration marks with $patch: delete", () => {
  const source = `machine:
  network:
    interfaces:
      - { interface: eth0, dhcp: true }
      - { interface: eth1, dhcp: true }
cluster: {}
`;
  const patch = parsePatch(`
machine:
  network:
    interfaces:
      - { interface: eth1, $patch: delete }
      - { interface: eth2, $patch: delete }
`);
  const interfaces = [{ interface: "eth0", dhcp: true }];
  const wanted = { machine: { network: { interfaces } }, cluster: {} };
  assert.deepEqual(parse(applyPatch(source, patch)), wanted);
});

Deno.test("applyPatch() removes the list items that match all fields of an item with $patch: delete", () => {
  const source = `machine:
  files:
    - { path: /var/a, op: create }
    - { path: /var/a, op: append }
    - { path: /var/b, op: create }
cluster: {}
`;
  const left = (item: string) => {
    const result = applyPatch(source, parsePatch(`machine: { files: [${item}] }`));
    const files: { path: string; op: string }[] = parse(result).machine.files;
    return files.map(({ path, op }) => `${op} ${path}`);
  };
  assert.deepEqual(left("{ path: /var/a, op: append, $patch: delete }"), [
    "create /var/a",
    "create /var/b",
  ]);
  assert.deepEqual(left("{ path: /var/a, $patch: delete }"), ["create /var/b"]);
  assert.equal(left("{ path: /var/c, $patch: delete }").length, 3);
  assert.equal(left("{ $patch: delete }").length, 3);
});

Deno.test("applyPatch() returns the same text when nothing changes", () => {
  const patch: PatchOperation[] = [{ op: "replace", path: "/persist", value: true }];
  assert.equal(applyPatch(controlplane, patch), controlplane);
});

for (
  const [text, message] of [
    ["{a: 1}", /expected a list/],
    ["[1]", /operation 0 is not a mapping/],
    ['[{"op": "nope", "path": "/a"}]', /invalid "op" \("nope"\)/],
    ['[{"op": "add", "value": 1}]', /needs a "path"/],
    ['[{"op": "add", "path": "/a"}]', /missing "value"/],
    ['[{"op": "move", "path": "/a"}]', /missing "from"/],
    ['[{"op": "merge", "path": "/machine", "value": {}}]', /merge only applies to the root/],
    [
      "machine: {type: join}\nmachine: {token: a}",
      /duplicate key at line 2; merge the two entries$/,
    ],
    ['[{"op": "add", "path": "/a", "value": 1, "value": 2}]', /duplicate key/],
    ["- op: [", /not valid JSON or YAML: line 1, column \d+: /],
  ] as const
) {
  Deno.test(`parsePatch() rejects ${text}`, () => {
    assert.throws(() => parsePatch(text), (error) => {
      assert.ok(error instanceof SyntaxError);
      assert.match(error.message, message);
      return true;
    });
  });
}

Deno.test("parsePatch() reads all documents of a patch", () => {
  const patch = parsePatch(
    "machine: { time: {} }\n---\ncluster: { proxy: { disabled: true } }\n---\n" +
      "- { op: remove, path: /machine/time }\n---\n",
  );
  assert.deepEqual(patch.map(({ op }) => op), ["merge", "merge", "remove"]);
  assert.equal(parse(applyPatch(controlplane, patch)).cluster.proxy.disabled, true);
});

Deno.test("applyPatch() uses the line endings of the file for new lines", () => {
  const patch = parsePatch('[{"op":"add","path":"/machine/time","value":{"servers":["a"]}}]');
  const [unix, dos] = [controlplane, controlplane.replaceAll("\n", "\r\n")]
    .map((text) => applyPatch(text, patch));
  assert.equal(dos, unix?.replaceAll("\n", "\r\n"));
  assert.match(unix ?? "", /servers:\n/);
});

Deno.test("applyPatch() adds to a mapping and to a list whose keys have no value yet", () => {
  const text = "machine:\n  sysctls:\n  certSANs:\n  files:\ncluster: {}\n";
  const patch = parsePatch(`
- { op: add, path: /machine/sysctls/vm.swappiness, value: "1" }
- { op: add, path: /machine/certSANs/-, value: a.example }
- { op: add, path: /machine/files/0, value: { path: /var/a } }
`);
  assert.deepEqual(parse(applyPatch(text, patch)), {
    machine: {
      sysctls: { "vm.swappiness": "1" },
      certSANs: ["a.example"],
      files: [{ path: "/var/a" }],
    },
    cluster: {},
  });
});

Deno.test("mergeChanges() merges two changed versions of a text, and keeps comments", () => {
  const base = "machine:\n  type: join # role\n  token: a\n  sysctls:\n  persist: 1\n";
  const changed = "machine:\n  type: init\n  sysctls: { a/b: '1' }\n  persist: 1\n  debug: {}\n";
  const other = `# next\n${base.replace("persist: 1", "persist: 2")}`;
  const text = mergeChanges(base, changed, other);
  assert.deepEqual(parse(text), {
    machine: { type: "init", sysctls: { "a/b": "1" }, persist: 2, debug: {} },
  });
  assert.match(text, /^# next\n[^]*type: init # role\n/);
});

Deno.test("mergeChanges() prefers the changed text over the other on a conflict, and treats a list as one value", () => {
  const base =
    "machine: { certSANs: [a], token: a, type: join, time: { servers: [a] }, debug: true }\n";
  const changed = "machine: { certSANs: [a, b], token: b, type: init }\n";
  const other = "machine: { certSANs: [a, c], token: b, type: worker, time: { servers: [b] } }\n";
  assert.deepEqual(parse(mergeChanges(base, changed, other)), {
    machine: { certSANs: ["a", "b"], token: "b", type: "init" },
  });
});

Deno.test("parsePatch() reads numbers as the configuration does", () => {
  const machine = "{files: [{permissions: 0644}], nodeLabels: {v: 1.10, id: 007}, " +
    "kubelet: {extraConfig: {factor: 0.90}}}";
  const wanted = {
    files: [{ permissions: 0o644 }],
    nodeLabels: { v: "1.10", id: "007" },
    kubelet: { extraConfig: { factor: 0.9 } },
  };
  const values = (text: string) => parsePatch(text).map(({ value }) => value);
  assert.deepEqual(values(`machine: ${machine}`), [{ machine: wanted }]);
  assert.deepEqual(values(`[{op: add, path: /machine, value: ${machine}}]`), [wanted]);
  assert.deepEqual(values("[{op: add, path: /machine/nodeLabels/v, value: 1.10}]"), ["1.10"]);
  const login = { apiVersion: "v1alpha1", kind: "RegistryAuthConfig", password: "0123" };
  assert.deepEqual(values("{apiVersion: v1alpha1, kind: RegistryAuthConfig, password: 0123}"), [
    login,
  ]);
});

Deno.test("parsePatch() skips a patch without content", () => {
  for (const text of ["", "# later\n", "---\n---\n", "{}"]) assert.deepEqual(parsePatch(text), []);
});
