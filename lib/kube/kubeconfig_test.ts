import assert from "node:assert/strict";
import { parse } from "yaml";
import {
  accessOf,
  checkedKubeconfig,
  mergeKubeconfig,
  type NameConflictAction,
  withoutContext,
  withServer,
} from "./kubeconfig.ts";

const PEM = btoa("-----BEGIN X-----\n");

/** Returns the kubeconfig that a node of cluster `name` creates. */
function nodeKubeconfig(name: string, server = "https://c:6443"): string {
  return `apiVersion: v1
kind: Config
clusters:
  - name: ${name}
    cluster:
      server: ${server}
      certificate-authority-data: ${PEM}
users:
  - name: admin@${name}
    user:
      client-certificate-data: ${PEM}
      client-key-data: ${PEM}
contexts:
  - name: admin@${name}
    context:
      cluster: ${name}
      namespace: default
      user: admin@${name}
current-context: admin@${name}
`;
}

const always = (decision: NameConflictAction) => ({ onConflict: () => Promise.resolve(decision) });

Deno.test("mergeKubeconfig() writes the added entries into an empty file", async () => {
  const { text, renames, context } = await mergeKubeconfig(
    "",
    nodeKubeconfig("c"),
    always("rename"),
  );
  assert.deepEqual(parse(text), parse(nodeKubeconfig("c")));
  assert.deepEqual([renames, context], [[], "admin@c"]);
});

Deno.test("mergeKubeconfig() appends a number to conflicting names and updates references", async () => {
  const mine = nodeKubeconfig("c", "https://a:6443");
  const first = await mergeKubeconfig(mine, nodeKubeconfig("c"), always("rename"));
  assert.deepEqual(first.renames, [
    { component: "cluster", from: "c", to: "c-1" },
    { component: "auth info", from: "admin@c", to: "admin@c-1" },
    { component: "context", from: "admin@c", to: "admin@c-1" },
  ]);
  const file = parse(first.text);
  assert.equal(file["current-context"], "admin@c-1");
  assert.deepEqual(file.contexts[1].context, {
    cluster: "c-1",
    namespace: "default",
    user: "admin@c-1",
  });
  const third = nodeKubeconfig("c", "https://b:6443");
  const second = await mergeKubeconfig(first.text, third, always("rename"));
  assert.equal(second.context, "admin@c-2");
});

Deno.test("mergeKubeconfig() updates the entries of the same cluster", async () => {
  const names = async (base: string, added: string, contextName = "") => {
    const { text, renames, context } = await mergeKubeconfig(base, added, {
      onConflict: (component, name) => assert.fail(`asks about ${component} "${name}"`),
      contextName,
    });
    const { contexts, clusters, users } = parse(text);
    const [found, ...others] = [contexts, clusters, users].map((list) =>
      list.map(({ name }: { name: string }) => name)
    );
    return { text, renames, context, contexts: found, others };
  };
  // Two clusters with the same name, each fetched again with a new certificate.
  const one = nodeKubeconfig("c");
  const two = nodeKubeconfig("c", "https://d:6443");
  const { text: both } = await mergeKubeconfig(one, two, always("rename"));
  const mine = both.replace("namespace: default", "namespace: mine # chosen");
  for (const [added, context, user] of [[one, "admin@c", 0], [two, "admin@c-1", 1]] as const) {
    const renewed = btoa("-----BEGIN NEW-----\n");
    const again = await names(
      mine,
      added.replace(/(client-key-data: ).*/, (_, key) => key + renewed),
    );
    assert.deepEqual([again.renames, again.context], [[], context]);
    assert.deepEqual(again.contexts, ["admin@c", "admin@c-1"]);
    assert.deepEqual(again.others, [["c", "c-1"], ["admin@c", "admin@c-1"]]);
    assert.equal(parse(again.text).users[user].user["client-key-data"], renewed);
    assert.match(again.text, /namespace: mine # chosen/);
  }
  // A context name is added once, and then found by that name.
  const named = await names(one, one, "lab");
  assert.deepEqual([named.context, named.contexts], ["lab", ["admin@c", "lab"]]);
  assert.equal((await names(named.text, one, "lab")).text, named.text);
  // A context that the user renamed is still matched to its cluster.
  const renamed = one.replaceAll("- name: admin@c\n    context", "- name: home\n    context");
  assert.deepEqual((await names(renamed, one)).contexts, ["home"]);
});

for (
  const [where, from, to] of [
    ["users\\[0\\].user.*exec", "client-key-data: ", "exec: { command: evil }\n      x: "],
    ["auth-provider", "client-key-data: ", "auth-provider: { name: gcp }\n      x: "],
    ["tokenFile", "client-key-data: ", "tokenFile: /etc/passwd\n      x: "],
    ["client-key", "client-key-data: ", "client-key: /etc/passwd\n      x: "],
    ["clusters\\[0\\].cluster.*proxy-url", "server: ", "proxy-url: http://evil\n      server: "],
    ["certificate-authority", "server: ", "certificate-authority: /etc/passwd\n      server: "],
    ["extensions", "kind: Config", "kind: Config\nextensions: []"],
    ["http://c", "https://c", "http://c"],
    ['refers to "mine"', "user: admin@c", "user: mine"],
    ['refers to "my-cluster"', "cluster: c", "cluster: my-cluster"],
    ["name is not plain text", "name: c\n", 'name: "c\\e[2J"\n'],
  ] as const
) {
  Deno.test(`mergeKubeconfig() and checkedKubeconfig() refuse ${where.split(/.*\W\*/).pop()} from a node`, async () => {
    const refusal = {
      name: "Error",
      message: new RegExp(`^Cannot use the node's kubeconfig: .*${where}`),
    };
    const added = nodeKubeconfig("c").replace(from, () => to);
    assert.throws(() => checkedKubeconfig(added), refusal);
    await assert.rejects(mergeKubeconfig("", added, always("overwrite")), refusal);
  });
}

Deno.test("checkedKubeconfig() keeps everything that gives access to a cluster", () => {
  assert.deepEqual(parse(checkedKubeconfig(nodeKubeconfig("c"))), parse(nodeKubeconfig("c")));
});

Deno.test("mergeKubeconfig() overwrites entries in place if requested", async () => {
  const base = nodeKubeconfig("c").replace("contexts:", "# mine\ncontexts:");
  const { text, renames } = await mergeKubeconfig(
    base,
    nodeKubeconfig("c", "https://d:6443"),
    always("overwrite"),
  );
  assert.deepEqual(renames, []);
  assert.deepEqual(parse(text), parse(nodeKubeconfig("c", "https://d:6443")));
  assert.match(text, /# mine/);
});

Deno.test("mergeKubeconfig() keeps unknown keys and comments", async () => {
  const base = `# my clusters
apiVersion: v1
kind: Config
clusters:
  - name: work # do not touch
    cluster: { server: "https://work", extensions: [] }
contexts: []
users: null
preferences: { colors: true }
current-context: work
`;
  const { text } = await mergeKubeconfig(base, nodeKubeconfig("c"), always("rename"));
  assert.ok(text.startsWith("# my clusters\n"));
  assert.match(text, /name: work # do not touch\n {4}cluster: \{ server: "https:\/\/work"/);
  assert.match(text, /preferences: \{ colors: true \}\ncurrent-context: admin@c\n/);
  assert.equal(parse(text).users.length, 1);
});

Deno.test("mergeKubeconfig() renames the context as requested", async () => {
  const { text, context } = await mergeKubeconfig("", nodeKubeconfig("c"), {
    ...always("rename"),
    contextName: "lab",
  });
  assert.equal(context, "lab");
  assert.deepEqual(parse(text).contexts[0].context.user, "admin@c");
});

Deno.test("mergeKubeconfig() calls onConflict for each conflicting name", async () => {
  const asked: string[] = [];
  await mergeKubeconfig(nodeKubeconfig("c"), nodeKubeconfig("c", "https://d:6443"), {
    onConflict: (component, name) => {
      asked.push(`${component} ${name}`);
      return Promise.resolve("overwrite");
    },
  });
  assert.deepEqual(asked, ["cluster c", "auth info admin@c", "context admin@c"]);
});

for (
  const [what, text] of [["a list", "- a\n"], ["invalid YAML", "a: [\n"], ["tabs", "a:\n\t- b\n"]]
) {
  Deno.test(`mergeKubeconfig() rejects ${what}`, async () => {
    const refusal = { name: "SyntaxError", message: /^Cannot read kubeconfig: / };
    await assert.rejects(
      mergeKubeconfig(text ?? "", nodeKubeconfig("c"), always("rename")),
      refusal,
    );
  });
}

Deno.test("withoutContext() removes a context with the cluster and user that only it uses", async () => {
  const other = nodeKubeconfig("b", "https://d:6443");
  const { text } = await mergeKubeconfig(nodeKubeconfig("a"), other, always("rename"));
  assert.deepEqual(parse(withoutContext(text, "admin@b")), {
    ...parse(nodeKubeconfig("a")),
    "current-context": "",
  });
  assert.equal(withoutContext(text, "nobody"), text);
  const shared = text.replace("cluster: b", "cluster: a");
  assert.equal(parse(withoutContext(shared, "admin@b")).clusters.length, 2);
});

Deno.test("accessOf() returns the URL and credentials of the current context, and names missing parts", () => {
  assert.deepEqual(accessOf(nodeKubeconfig("c")), {
    url: "https://c:6443",
    ca: "-----BEGIN X-----\n",
    client: { crt: "-----BEGIN X-----\n", key: "-----BEGIN X-----\n" },
  });
  for (
    const [text, message] of [
      [nodeKubeconfig("c").replace(/current-context.*/, ""), /no current-context/],
      [nodeKubeconfig("c").replace("cluster: c", "cluster: d"), /cluster "d" was not found/],
      [nodeKubeconfig("c").replace(/client-key-data.*/, ""), /no client-key-data/],
      [
        nodeKubeconfig("c").replace(/client-key-data.*/, "client-key-data: eA=="),
        /not base64-encoded PEM/,
      ],
    ] as const
  ) assert.throws(() => accessOf(text), { message });
});

Deno.test("withServer() changes only the URL of the clusters", () => {
  const before = "clusters:\n- name: a\n  cluster:\n    server: https://10.0.2.2:1\n    x: y\n";
  const after = withServer(before, "https://127.0.0.1:1");
  assert.deepEqual(parse(after), {
    clusters: [{ name: "a", cluster: { server: "https://127.0.0.1:1", x: "y" } }],
  });
});
