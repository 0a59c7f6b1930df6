import assert from "node:assert/strict";
import { type Registries, registryHosts } from "./registry_hosts.ts";

function texts(registries: Registries): Record<string, string> {
  const { files } = registryHosts(registries, "/hosts");
  return Object.fromEntries(files.map(({ path, text }) => [path, text]));
}

Deno.test("registryHosts() lists mirrors in order, then the registry itself", () => {
  const endpoints = ["http://10.0.2.2:5000/v2/ghcr.io", "https://mirror.local"];
  assert.equal(
    texts({ mirrors: { "ghcr.io": { endpoints } } })["/hosts/ghcr.io/hosts.toml"],
    `server = "https://ghcr.io"

[host."http://10.0.2.2:5000/v2/ghcr.io"]
capabilities = ["pull", "resolve"]
override_path = true

[host."https://mirror.local"]
capabilities = ["pull", "resolve"]
`,
  );
});

Deno.test("registryHosts() writes one file for all registries without an entry", () => {
  const mirrors = { "*": { endpoints: ["https://mirror.local"] } };
  assert.equal(
    texts({ mirrors })["/hosts/_default/hosts.toml"],
    '\n[host."https://mirror.local"]\ncapabilities = ["pull", "resolve"]\n',
  );
});

Deno.test("registryHosts() uses the mirrors of * for a registry that only has a login", () => {
  const mirrors = {
    "*": { endpoints: ["https://mirror.local"] },
    "quay.io": { endpoints: ["https://quay.local"] },
  };
  const config = Object.fromEntries(
    ["docker.io", "ghcr.io", "quay.io"].map((name) => [name, { auth: { auth: "bWU6cHc=" } }]),
  );
  const files = texts({ mirrors, config });
  for (
    const [name, endpoint] of [
      ["docker.io", "https://mirror.local"],
      ["ghcr.io", "https://mirror.local"],
      ["quay.io", "https://quay.local"],
    ]
  ) {
    const text = files[`/hosts/${name}/hosts.toml`] ?? "";
    assert.deepEqual([...text.matchAll(/^\[host\."([^"]+)"\]/gm)].map(([, url]) => url), [
      endpoint,
    ]);
    assert.match(text, /^server = .*\n\[header\]\nAuthorization = /);
  }
});

Deno.test("registryHosts() uses login and certificates only for their host", () => {
  const settings = {
    tls: { ca: "CA", clientIdentity: { crt: "CRT", key: "KEY" }, insecureSkipVerify: true },
    auth: { username: "me", password: 'p"w' },
  };
  const mirrors = { "ghcr.io": { endpoints: ["https://mirror.local:5000"] } };
  const files = texts({ mirrors, config: { "mirror.local:5000": settings } });
  assert.equal(files["/hosts/mirror.local:5000/ca.crt"], "CA");
  assert.equal(files["/hosts/mirror.local:5000/client.key"], "KEY");
  assert.equal(
    files["/hosts/ghcr.io/hosts.toml"],
    `server = "https://ghcr.io"

[host."https://mirror.local:5000"]
capabilities = ["pull", "resolve"]
ca = "/hosts/mirror.local:5000/ca.crt"
client = [["/hosts/mirror.local:5000/client.crt", "/hosts/mirror.local:5000/client.key"]]
skip_verify = true
[host."https://mirror.local:5000".header]
Authorization = "Basic ${btoa('me:p"w')}"
`,
  );
  assert.match(
    files["/hosts/mirror.local:5000/hosts.toml"]!,
    /^server = .*\nca = [^]*\n\[header\]/,
  );
});

Deno.test("registryHosts() does not send the login of a registry to its mirrors", () => {
  const mirrors = { "ghcr.io": { endpoints: ["https://mirror.local"] } };
  const config = { "ghcr.io": { auth: { username: "me", password: "pw" } } };
  const [own = "", mirror = ""] = texts({ mirrors, config })["/hosts/ghcr.io/hosts.toml"]!
    .split("[host.");
  assert.match(own, /^Authorization = /m);
  assert.equal(mirror, '"https://mirror.local"]\ncapabilities = ["pull", "resolve"]\n');
});

Deno.test("registryHosts() ignores an empty login and an empty client certificate", () => {
  const settings = {
    tls: { clientIdentity: { crt: "", key: "" }, ca: "" },
    auth: { username: "", password: "", auth: "" },
  };
  const { files } = registryHosts({ config: { "r.test": settings } }, "/d");
  assert.deepEqual(files, [{ path: "/d/r.test/hosts.toml", text: 'server = "https://r.test"\n' }]);
});

Deno.test("registryHosts() accepts user and password in one value", () => {
  const config = { "a.b": { auth: { auth: "bWU6cHc=" } } };
  assert.match(texts({ config })["/hosts/a.b/hosts.toml"]!, /Authorization = "Basic bWU6cHc="/);
});

Deno.test("registryHosts() warns about unsupported settings without showing secrets", () => {
  const config = { "a.b": { auth: { identityToken: "s3cret" } } };
  const { faults } = registryHosts({ config }, "/hosts");
  assert.match(faults.join(), /config "a\.b": identityToken is not supported/);
  assert.doesNotMatch(faults.join(), /s3cret/);
});

Deno.test("registryHosts() uses a login for Docker Hub under each of its names", () => {
  const auth = { username: "me", password: "pw" };
  for (const name of ["docker.io", "registry-1.docker.io", "index.docker.io"]) {
    const text = texts({ config: { [name]: { auth, tls: { ca: "CA" } } } })[
      "/hosts/docker.io/hosts.toml"
    ];
    assert.match(text ?? "", /^server = "https:\/\/registry-1\.docker\.io"\n/);
    assert.match(text ?? "", new RegExp(`ca = "/hosts/${name}/ca.crt"`));
    assert.match(text ?? "", /\[header\]\nAuthorization = "Basic /);
  }
});

Deno.test("registryHosts() assumes https for mirrors without a scheme", () => {
  const auth = { username: "me", password: "pw" };
  const endpoints = [
    "10.8.0.5:5000",
    "cache.lab.example:5000",
    "hub.lab.example/ghcr",
    "://",
    "a b",
  ];
  const registries = {
    mirrors: { "quay.io": { endpoints } },
    config: { "hub.lab.example:443": { auth } },
  };
  const { files, faults } = registryHosts(registries, "/hosts");
  const text = files.find(({ path }) => path === "/hosts/quay.io/hosts.toml")?.text ?? "";
  assert.deepEqual([...text.matchAll(/^\[host\."([^"]+)"\]/gm)].map(([, url]) => url), [
    "https://10.8.0.5:5000",
    "https://cache.lab.example:5000",
    "https://hub.lab.example/ghcr",
  ]);
  assert.equal(text.match(/override_path/g)?.length, 1);
  assert.match(text, /ghcr"\]\n.*\noverride_path = true\n\[host\."https:\/\/hub.*\.header\]/);
  assert.equal(faults.length, 2);
});

Deno.test("registryHosts() names each endpoint once, without a final slash", () => {
  const endpoints = ["https://a.test/", "https://A.test", "https://b.test/v2/", "a.test"];
  const text = texts({ mirrors: { "quay.io": { endpoints } } })["/hosts/quay.io/hosts.toml"] ?? "";
  assert.deepEqual([...text.matchAll(/^\[host\."([^"]+)"\]/gm)].map(([, url]) => url), [
    "https://a.test",
    "https://b.test/v2",
  ]);
  assert.equal(text.match(/override_path/g)?.length, 1);
});

Deno.test("registryHosts() uses the login in the URL of a mirror unless its host has another one", () => {
  const endpoints = ["https://me:p%40w@a.test", "https://me:9%@c.test", "https://me:pw@b.test"];
  const text = texts({
    mirrors: { "quay.io": { endpoints } },
    config: { "B.test": { auth: { username: "other", password: "pw" } } },
  })["/hosts/quay.io/hosts.toml"] ?? "";
  assert.deepEqual(
    [...text.matchAll(/^Authorization = "Basic (.*)"$/gm)].map(([, login = ""]) => atob(login)),
    ["me:p@w", "me:9%", "other:pw"],
  );
  assert.ok(text.includes('[host."https://a.test"]'), "containerd does not need the login there");
});

Deno.test("registryHosts() writes no server line for a loopback registry, so that containerd may use http", () => {
  const auth = { username: "me", password: "pw" };
  const files = texts({ config: { "localhost:30500": { auth }, "127.0.0.1:5000": { auth } } });
  assert.equal(Object.keys(files).length, 2);
  for (const text of Object.values(files)) assert.match(text, /^\[header\]\nAuthorization/);
});

Deno.test("registryHosts() applies the settings of host:443 to image names without a port", () => {
  const files = texts({
    mirrors: { "gcr.io:443": { endpoints: ["https://mirror.test"] } },
    config: { "hub.test:443": { auth: { username: "me", password: "pw" } } },
  });
  assert.match(files["/hosts/gcr.io/hosts.toml"] ?? "", /\[host\."https:\/\/mirror\.test"\]/);
  assert.match(files["/hosts/hub.test/hosts.toml"] ?? "", /^\[header\]\nAuthorization/m);
});

Deno.test("registryHosts() applies the settings of host:80 to an http mirror", () => {
  const text = texts({
    mirrors: { "quay.io": { endpoints: ["http://cache.test:80"] } },
    config: { "cache.test:80": { auth: { username: "me", password: "pw" } } },
  })["/hosts/quay.io/hosts.toml"] ?? "";
  assert.match(text, /\[host\."http:\/\/cache\.test"\.header\]\nAuthorization/);
});

Deno.test("registryHosts() leaves containerd no way to pull from a registry with skipFallback", () => {
  const mirror = { endpoints: ["https://mirror.local"], skipFallback: true };
  const files = texts({
    mirrors: { "*": mirror, "ghcr.io": mirror, "localhost:5000": mirror },
    config: { "quay.io": { auth: { auth: "bWU6cHc=" } } },
  });
  assert.equal(Object.keys(files).length, 4);
  for (const text of Object.values(files)) {
    assert.equal(
      text,
      `server = "https://no-fallback.invalid"
capabilities = ["push"]

[host."https://mirror.local"]
capabilities = ["pull", "resolve"]
`,
    );
  }
});
