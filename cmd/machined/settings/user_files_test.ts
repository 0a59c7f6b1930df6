import assert from "node:assert/strict";
import { join } from "node:path";
import { mount, unmount } from "$ffi/mount.ts";
import { rootTest } from "$ffi/testing.ts";
import { parseConfig } from "$lib/config/mod.ts";
import { bytesOf, writeUserFile } from "./user_files.ts";

const CONFIGS = new URL("../../../lib/config/testdata/valid/", import.meta.url);
const SECOND_RUNTIME = await Deno.readTextFile(new URL("second_runtime.yaml", CONFIGS));

type Op = "create" | "append" | "overwrite";

/** A root directory with the files of an image and a disk. Records bind mounts. */
class Root implements AsyncDisposable {
  readonly bound: string[] = [];
  readonly lines: string[] = [];
  private constructor(readonly path: string) {}

  static async make(files: Readonly<Record<string, string>> = {}): Promise<Root> {
    const root = new Root(await Deno.makeTempDir({ prefix: "user-files-test-" }));
    for (const [name, text] of Object.entries(files)) {
      await Deno.mkdir(join(root.path, name, ".."), { recursive: true });
      await Deno.writeTextFile(join(root.path, name), text);
    }
    return root;
  }

  write(op: Op, path: string, content: string, permissions = 0o644): Promise<void> {
    const bindMount = (source: string, target: string, options?: { flags: number }) => {
      const [from, to] = [source, target].map((one) => one.slice(this.path.length));
      this.bound.push(`${from} ${to} ${options?.flags}`);
    };
    const file = { op, path, content, permissions };
    const log = (line: string) => void this.lines.push(line);
    return writeUserFile(file, { mounter: { bindMount }, root: this.path, log });
  }

  read(path: string): Promise<string> {
    return Deno.readTextFile(join(this.path, path));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Deno.remove(this.path, { recursive: true });
  }
}

Deno.test("writeUserFile() creates a file on /var with its permissions and directory", async () => {
  await using root = await Root.make();
  await root.write("create", "/var/lib/agent/token", "secret\n", 0o600);
  assert.equal(await root.read("/var/lib/agent/token"), "secret\n");
  assert.equal((await Deno.stat(join(root.path, "var/lib/agent/token"))).mode! & 0o7777, 0o600);
  assert.deepEqual(root.bound, []);
});

Deno.test("writeUserFile() keeps the permissions of a file if none are given", async () => {
  await using root = await Root.make({ "/etc/ssl/certs/ca-certificates.crt": "old\n" });
  await Deno.chmod(join(root.path, "etc/ssl/certs/ca-certificates.crt"), 0o644);
  await root.write("append", "/etc/ssl/certs/ca-certificates.crt", "new\n", 0);
  await root.write("create", "/var/lib/agent/token", "secret\n", 0);
  const modeOf = async (path: string) => (await Deno.stat(join(root.path, path))).mode! & 0o7777;
  assert.equal(await modeOf("var/etc/ssl/certs/ca-certificates.crt"), 0o644);
  assert.equal(await modeOf("var/lib/agent/token"), 0o600);
});

for (const path of ["/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"]) {
  Deno.test(`writeUserFile() adds the CA in ${path} to the certificates that programs trust`, async () => {
    await using root = await Root.make({ "/etc/ssl/certs/ca-certificates.crt": "old\n" });
    await root.write("append", path, "company\r\n");
    assert.equal(await root.read("/var/etc/ssl/certs/ca-certificates.crt"), "old\ncompany\r\n");
    assert.match(root.bound.join(), / \/etc\/ssl\/certs\/ca-certificates\.crt /);
  });
}

Deno.test("writeUserFile() replaces a file of an earlier boot", async () => {
  await using root = await Root.make({ "/var/a": "old" });
  await root.write("create", "/var/a", "new");
  assert.equal(await root.read("/var/a"), "new");
});

rootTest(
  "writeUserFile() accepts an unchanged file on a full /var, and fails for a changed one",
  async () => {
    await using root = await Root.make();
    const target = join(root.path, "var");
    await Deno.mkdir(target);
    mount({ source: "var", target, type: "tmpfs", data: "size=64k" });
    try {
      await root.write("create", "/var/a", "kept", 0o600);
      using file = await Deno.create(join(target, "filling"));
      await assert.rejects(
        file.write(new Uint8Array(1 << 17)).then(() => file.write(new Uint8Array(1))),
      );
      await root.write("create", "/var/a", "kept", 0o600);
      await assert.rejects(root.write("create", "/var/a", "other", 0o600), { code: "ENOSPC" });
      assert.equal(await root.read("/var/a"), "kept");
    } finally {
      unmount(target);
    }
  },
);

Deno.test("writeUserFile() restores a file that was modified", async () => {
  await using root = await Root.make();
  await root.write("create", "/var/a", "text", 0o600);
  await Deno.chmod(join(root.path, "var/a"), 0o666);
  await root.write("create", "/var/a", "text", 0o600);
  assert.equal((await Deno.stat(join(root.path, "var/a"))).mode! & 0o7777, 0o600);
  await Deno.writeTextFile(join(root.path, "var/a"), "took");
  await root.write("create", "/var/a", "text", 0o600);
  assert.equal(await root.read("/var/a"), "text");
});

Deno.test("writeUserFile() stores files for other paths on /var and bind-mounts them read-only", async () => {
  await using root = await Root.make({ "/etc/protocols": "ip 0\n" });
  await root.write("overwrite", "/etc/protocols", "none\n");
  assert.equal(await root.read("/etc/protocols"), "ip 0\n");
  assert.equal(await root.read("/var/etc/protocols"), "none\n");
  // MS_RDONLY, MS_NOSUID and MS_NODEV of mount(2).
  assert.deepEqual(root.bound, ["/var/etc/protocols /etc/protocols 7"]);
});

Deno.test("writeUserFile() appends to a file only once, even after several boots", async () => {
  await using root = await Root.make({ "/var/list": "a" });
  for (let boot = 0; boot < 2; boot++) await root.write("append", "/var/list", "b\n");
  assert.equal(await root.read("/var/list"), "a\nb\n");
  assert.deepEqual(root.lines, []);
});

Deno.test("writeUserFile() creates a missing file that it should append to", async () => {
  await using root = await Root.make({ "/tmp/other": "" });
  for (let boot = 0; boot < 2; boot++) await root.write("append", "/var/app/list", "b\n");
  assert.equal(await root.read("/var/app/list"), "b\n");
  assert.deepEqual(root.lines, ["created /var/app/list because there was no file to append to"]);
  // The example in the documentation of 0.9. The bind mount needs a file in the directory.
  await root.write("append", "/tmp/file.txt", "text");
  assert.equal(await root.read("/tmp/file.txt"), "");
  assert.equal(await root.read("/var/tmp/file.txt"), "text");
  assert.deepEqual(root.bound, ["/var/tmp/file.txt /tmp/file.txt 7"]);
});

for (
  const { op, path, link } of [
    { op: "append", path: "/var/app/list", link: "/var/app/list" },
    { op: "overwrite", path: "/var/app/list", link: "/var/app/list" },
    { op: "create", path: "/var/app/sub/secret", link: "/var/app/sub" },
    { op: "overwrite", path: "/etc/protocols", link: "/var/etc" },
    { op: "append", path: "/opt/secret", link: "/opt" },
  ] as const
) {
  Deno.test(`writeUserFile() refuses to ${op} ${path} if ${link} is a link`, async () => {
    await using root = await Root.make({
      "/etc/protocols": "ip",
      "/var/app/x": "",
      "/node/secret": "key",
    });
    const target = link.endsWith("/list") ? "node/secret" : "node";
    await Deno.symlink(join(root.path, target), join(root.path, link));
    await assert.rejects(root.write(op, path, "text"), {
      message: `Cannot write "${path}": "${link}" is a symlink, which a pod may have created`,
    });
    const names = await Array.fromAsync(Deno.readDir(join(root.path, "node")), ({ name }) => name);
    assert.deepEqual(names, ["secret"]);
    assert.equal(await root.read("/node/secret"), "key");
  });
}

Deno.test("writeUserFile() replaces a link by the file that it creates", async () => {
  await using root = await Root.make({ "/node/secret": "key", "/var/app/x": "" });
  await Deno.symlink(join(root.path, "node/secret"), join(root.path, "var/app/token"));
  await Deno.chmod(join(root.path, "node/secret"), 0o644);
  await root.write("create", "/var/app/token", "text", 0);
  const { isFile, mode } = await Deno.lstat(join(root.path, "var/app/token"));
  assert.deepEqual([isFile, mode! & 0o777], [true, 0o600]);
  assert.equal(await root.read("/var/app/token"), "text");
  assert.equal(await root.read("/node/secret"), "key");
});

for (
  const { op, path, reason } of [
    {
      op: "overwrite",
      path: "/etc/none",
      reason: 'Cannot overwrite "/etc/none": the file does not exist',
    },
    {
      op: "append",
      path: "/no/such/file",
      reason: 'Cannot append to "/no/such/file": the file does not exist',
    },
    { op: "create", path: "/var/lib", reason: 'Cannot write "/var/lib": not a regular file' },
  ] as const
) {
  Deno.test(`writeUserFile() refuses to ${op} ${path}, with the reason`, async () => {
    await using root = await Root.make({ "/var/lib/x": "" });
    await assert.rejects(
      root.write(op, path, "text"),
      (error: Error) => error.message.startsWith(reason),
    );
    assert.deepEqual(root.bound, []);
  });
}

Deno.test("bytesOf() appends to binary content without changing it", () => {
  const file = { op: "append", path: "/var/a", content: "b" };
  assert.deepEqual([...bytesOf(file, new Uint8Array([0xff, 0x0a]))], [0xff, 0x0a, 0x62]);
  assert.deepEqual([...bytesOf(file, new Uint8Array())], [0x62]);
});

Deno.test("bytesOf() normalizes indented, folded and CRLF certificates in the CA bundle", () => {
  const path = "/etc/ssl/certs/ca-certificates.crt";
  const write = (content: string) =>
    new TextDecoder().decode(bytesOf({ op: "append", path, content }, new Uint8Array()));
  const begin = "-----BEGIN CERTIFICATE-----";
  const end = "-----END CERTIFICATE-----";
  const good = `# Lab\n${begin}\nTGFi\nIENB\n${end}\n`;
  assert.equal(write(good), good);
  assert.equal(write(good.replaceAll("\n", "\r\n").replace("Lab\r", "Lab")), good);
  assert.equal(write(`# Lab\n  ${begin}\n  TGFi\n  IENB\n  ${end}`), good);
  const folded = `${begin} TGFi IENB ${end}`;
  assert.equal(write(`${folded}${folded}`), good.slice(6).repeat(2));
});

Deno.test("bytesOf() renames the containerd tables of Talos 0.9", () => {
  const { config } = parseConfig(SECOND_RUNTIME);
  const [file] = config?.machine.files ?? [];
  assert.ok(file);
  const text = (content: string, path = file.path) =>
    new TextDecoder().decode(bytesOf({ op: "create", path, content }, undefined));
  const current = '[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.small]\n' +
    '  runtime_type = "io.containerd.runc.v2"\n';
  assert.equal(text(file.content), current);
  assert.equal(text(`version = 2\n${file.content}`), `version = 3\n${current}`);
  assert.equal(
    text("[plugins.cri.containerd.runtimes.a]\n"),
    '[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.a]\n',
  );
  assert.equal(text(current), current);
  assert.equal(text(current.replace("runc.v2", "runc.v1")), current);
  assert.equal(text(file.content, "/var/small.toml"), file.content);
});

Deno.test("bytesOf() keeps the pause image in a file with tables of containerd 1", () => {
  const content = `version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "registry.example/pause:3.5"
  max_concurrent_downloads = 5
  enable_unprivileged_ports = true
[plugins."io.containerd.grpc.v1.cri".containerd]
  default_runtime_name = "small"`;
  const file = { op: "create", path: "/var/cri/conf.d/a.toml", content };
  assert.equal(
    new TextDecoder().decode(bytesOf(file, undefined)),
    `version = 3
[plugins."io.containerd.cri.v1.runtime"]
  enable_unprivileged_ports = true
[plugins."io.containerd.cri.v1.runtime".containerd]
  default_runtime_name = "small"
[plugins."io.containerd.cri.v1.images"]
pinned_images.sandbox = "registry.example/pause:3.5"
max_concurrent_downloads = 5
`,
  );
});

Deno.test("writeUserFile() appends a CA to the system certificates for the path of Talos 0.9", async () => {
  const bundle = "/etc/ssl/certs/ca-certificates.crt";
  await using root = await Root.make({ [bundle]: "first\n" });
  await root.write("append", "/etc/ssl/certs/ca-certificates", "second\n");
  assert.equal(await root.read(`/var${bundle}`), "first\nsecond\n");
  assert.deepEqual(root.bound, [`/var${bundle} ${bundle} 7`]);
});

Deno.test("bytesOf() does not let containerd read only the registries of add-ons", () => {
  const fileWith = (path: string) =>
    `[plugins."io.containerd.cri.v1.images".registry]\nconfig_path = '${path}'\n`;
  const written = (path: string) => {
    const file = { op: "create", path: "/var/cri/conf.d/a.toml", content: fileWith(path) };
    return new TextDecoder().decode(bytesOf(file, undefined));
  };
  assert.equal(written("/etc/cri/conf.d/hosts/"), fileWith("/system/etc/cri/pod-hosts"));
  assert.equal(written("/var/hosts"), fileWith("/var/hosts"));
  assert.equal(
    written("/var/hosts:/etc/cri/conf.d/hosts:/var/more"),
    fileWith("/var/hosts:/system/etc/cri/pod-hosts:/var/more"),
  );
});

Deno.test("bytesOf() keeps settings of containerd that would be invalid with the new names", () => {
  const content = `[plugins."io.containerd.grpc.v1.cri"]
[plugins."io.containerd.grpc.v1.cri".containerd]
[plugins."io.containerd.cri.v1.runtime"]
`;
  const bytes = bytesOf({ op: "create", path: "/var/cri/conf.d/a.toml", content }, undefined);
  assert.equal(new TextDecoder().decode(bytes), content);
});
