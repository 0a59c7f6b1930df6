import assert from "node:assert/strict";
import {
  createCa,
  createCsr,
  createKey,
  hoursMs,
  issueIntermediate,
  issueLeaf,
  issueServerLeaf,
  type KeyKind,
  keyMatches,
  NO_SANS,
  type PemPair,
  readCsr,
  sans,
  selfSignedServer,
  signCsr,
  tlsKey,
} from "./mod.ts";
import {
  acceptedByGo,
  acceptedByOpenssl,
  createTestCertificates,
  Folder,
  installed,
  renewCa,
  run,
} from "./testing.ts";

const ignore = !installed("openssl");
const KINDS: KeyKind[] = ["ed25519", "ecdsa-p256", "rsa-4096"];
const NOW = new Date();

// One CA per key type for all tests, because generating an RSA key takes seconds.
const made = new Map<KeyKind, Promise<PemPair>>();
function caOf(kind: KeyKind): Promise<PemPair> {
  const ca = made.get(kind) ?? createCa({ kind, subject: { organization: ["talos"] }, now: NOW });
  made.set(kind, ca);
  return ca;
}

async function openssl(args: string[], stdin = ""): Promise<string> {
  const ran = await run("openssl", args, { stdin });
  assert.ok(ran?.ok, `openssl ${args.join(" ")}: ${ran?.stderr}`);
  return ran.stdout;
}

for (const kind of KINDS) {
  Deno.test({
    name: `createCa() creates a ${kind} CA that openssl verifies`,
    ignore,
    async fn() {
      await using dir = await Folder.make();
      const ca = await caOf(kind);
      const file = await dir.put("ca.crt", ca.crt);
      await openssl(["verify", "-x509_strict", "-check_ss_sig", "-CAfile", file, file]);
      const text = await openssl(["x509", "-noout", "-text", "-in", file]);
      assert.match(text, /Issuer: O = talos\n/);
      assert.match(text, /Subject: O = talos\n/);
      assert.match(text, /X509v3 Basic Constraints: critical\s+CA:TRUE/);
      assert.match(text, /Digital Signature, Certificate Sign, CRL Sign/);
      const tenYears = new Date(NOW.getTime() + hoursMs(87_600));
      const end = await openssl(["x509", "-noout", "-enddate", "-dateopt", "iso_8601"], ca.crt);
      const want = tenYears.toISOString().slice(0, 19).replace("T", " ") + "Z";
      assert.equal(end.trim(), `notAfter=${want}`);
    },
  });

  Deno.test({
    name: `createCa() creates a ${kind} key that openssl accepts`,
    ignore,
    async fn() {
      const { key } = await caOf(kind);
      const label = { "ed25519": "ED25519", "ecdsa-p256": "EC", "rsa-4096": "RSA" }[kind];
      assert.ok(key.startsWith(`-----BEGIN ${label} PRIVATE KEY-----\n`), key.slice(0, 40));
      await openssl(["pkey", "-check", "-noout"], tlsKey(key));
    },
  });

  Deno.test({
    name: `createCsr() creates a ${kind} request that openssl verifies, with its names`,
    ignore,
    async fn() {
      const { key } = await caOf(kind);
      const subject = { commonName: "node-a", organization: ["os:admin"] };
      const csr = await createCsr({ key, subject, sans: sans(["10.5.0.2", "fd00::2", "node-a"]) });
      assert.ok(csr.startsWith("-----BEGIN CERTIFICATE REQUEST-----\n"));
      const text = await openssl(["req", "-verify", "-noout", "-text"], csr);
      assert.match(text, /Subject: O = os:admin, CN = node-a\n/);
      assert.match(text, /IP Address:10\.5\.0\.2, IP Address:FD00:0:0:0:0:0:0:2, DNS:node-a/);
    },
  });
}

Deno.test({
  name: "signCsr() signs Ed25519 and ECDSA keys with each type of CA",
  ignore,
  async fn() {
    await using dir = await Folder.make();
    for (const caKind of KINDS) {
      const ca = await caOf(caKind);
      const caFile = await dir.put(`${caKind}.crt`, ca.crt);
      for (const kind of ["ed25519", "ecdsa-p256"] as const) {
        const key = await createKey(kind);
        const csr = await createCsr({ key, sans: sans(["10.5.0.2"]) });
        const usages = ["serverAuth"] as const;
        const crt = await signCsr({ ca, csr, usages, now: NOW, lifetimeMs: hoursMs(24) });
        const file = await dir.put("leaf.crt", crt);
        await openssl(
          ["verify", "-x509_strict", "-purpose", "sslserver", "-verify_ip", "10.5.0.2"]
            .concat("-CAfile", caFile, file),
        );
        const asClient = await run(
          "openssl",
          ["verify", "-purpose", "sslclient"]
            .concat("-CAfile", caFile, file),
        );
        assert.equal(asClient?.ok, false, "a server-only certificate passed as a client's");
        assert.ok(keyMatches(crt, key));
      }
    }
  },
});

Deno.test({
  name:
    "readCsr() reads openssl requests with Ed25519, P-256, P-384 and RSA keys, and signCsr() signs them",
  ignore,
  async fn() {
    await using dir = await Folder.make();
    const { ca } = await createTestCertificates();
    const caFile = await dir.put("ca.crt", ca.crt);
    for (const algorithm of ["ED25519", "EC:P-256", "EC:P-384", "RSA:2048"]) {
      const [name = "", detail] = algorithm.split(":");
      const option = { EC: `ec_paramgen_curve:${detail}`, RSA: `rsa_keygen_bits:${detail}` }[name];
      const key = await openssl(["genpkey", "-algorithm", name]
        .concat(option ? ["-pkeyopt", option] : []));
      const keyFile = await dir.put("key.pem", key);
      const csr = await openssl(["req", "-new", "-key", keyFile, "-subj", "/O=ops/CN=node-b"]
        .concat("-addext", "subjectAltName=IP:10.5.0.3,DNS:node-b"));
      const { subject, sans: names } = await readCsr(csr);
      assert.deepEqual(subject, { commonName: "node-b", organization: ["ops"] });
      assert.deepEqual(names, { ips: ["10.5.0.3"], dns: ["node-b"] });
      const crt = await signCsr({
        ca,
        csr,
        usages: ["clientAuth"],
        now: new Date(),
        lifetimeMs: hoursMs(1),
      });
      const file = await dir.put("leaf.crt", crt);
      await openssl(["verify", "-x509_strict", "-purpose", "sslclient", "-CAfile", caFile, file]);
      assert.ok(keyMatches(crt, key), algorithm);
    }
  },
});

Deno.test({
  name: "issueLeaf() signs with a CA certificate and key that openssl created",
  ignore,
  async fn() {
    await using dir = await Folder.make();
    // `openssl ecparam` writes a parameters block before the key.
    const key = await openssl(["ecparam", "-name", "prime256v1", "-genkey"]);
    assert.match(key, /BEGIN EC PARAMETERS/);
    const keyFile = await dir.put("ca.key", key);
    const crt = await openssl(
      ["req", "-x509", "-key", keyFile, "-days", "10", "-subj", "/C=DE/O=Ümlaut & Co/CN=root"],
    );
    const caFile = await dir.put("ca.crt", crt);
    const leaf = await issueLeaf({
      ca: { crt, key },
      kind: "ecdsa-p256",
      subject: { commonName: "x" },
      sans: NO_SANS,
      usages: ["clientAuth"],
      now: new Date(),
      lifetimeMs: hoursMs(1),
    });
    const file = await dir.put("leaf.crt", leaf.crt);
    await openssl(["verify", "-CAfile", caFile, file]);
  },
});

Deno.test({
  name: "signCsr() ignores a request for a CA certificate or other usages",
  ignore,
  async fn() {
    await using dir = await Folder.make();
    const key = await dir.put("key.pem", tlsKey(await createKey("ed25519")));
    const csr = await openssl(["req", "-new", "-key", key, "-subj", "/CN=x"].concat(
      ["-addext", "basicConstraints=critical,CA:TRUE", "-addext", "keyUsage=keyCertSign"],
      ["-addext", "extendedKeyUsage=serverAuth,clientAuth,codeSigning"],
    ));
    const ca = await caOf("ed25519");
    const usages = ["clientAuth"] as const;
    const crt = await signCsr({ ca, csr, usages, now: NOW, lifetimeMs: hoursMs(1) });
    const text = await openssl(["x509", "-noout", "-text"], crt);
    assert.match(text, /X509v3 Basic Constraints: critical\s+CA:FALSE/);
    assert.match(text, /X509v3 Key Usage: critical\s+Digital Signature\n/);
    assert.match(text, /X509v3 Extended Key Usage: \s+TLS Web Client Authentication\n/);
  },
});

Deno.test({
  name: "selfSignedServer() creates a server certificate that openssl accepts as a root",
  ignore,
  async fn() {
    await using dir = await Folder.make();
    const { crt, key } = await selfSignedServer({
      subject: { commonName: "maintenance" },
      sans: sans(["10.0.2.15", "node-a"]),
      now: NOW,
      lifetimeMs: hoursMs(24),
    });
    assert.ok(keyMatches(crt, key));
    const file = await dir.put("server.crt", crt);
    await openssl(["verify", "-check_ss_sig", "-partial_chain", "-CAfile", file, file]);
    const text = await openssl(["x509", "-noout", "-text", "-in", file]);
    assert.match(text, /Public-Key: \(256 bit\)/);
    assert.match(text, /X509v3 Basic Constraints: critical\s+CA:FALSE/);
    assert.match(text, /TLS Web Server Authentication\n/);
    assert.match(text, /IP Address:10\.0\.2\.15|DNS:node-a/);
  },
});

Deno.test({
  name: "issueIntermediate() creates a CA that openssl accepts for servers, but not for clients",
  ignore,
  async fn() {
    await using dir = await Folder.make();
    const key = await createKey("ecdsa-p256");
    const issuance = { now: NOW, lifetimeMs: hoursMs(24) };
    for (const kind of KINDS) {
      const ca = await caOf(kind);
      const subject = { commonName: "intermediate" };
      const crt = await issueIntermediate({ ...issuance, ca, key, subject });
      const chain = ["-CAfile", await dir.put("ca.crt", ca.crt), "-untrusted"]
        .concat(await dir.put("intermediate.crt", crt));
      const leaf = await issueLeaf({
        ...issuance,
        ca: { crt, key },
        kind: "ecdsa-p256",
        sans: sans(["10.5.0.2"]),
        usages: ["serverAuth", "clientAuth"],
      });
      const file = await dir.put("leaf.crt", leaf.crt);
      await openssl(["verify", "-x509_strict", "-purpose", "sslserver", ...chain, file]);
      const asClient = await run("openssl", ["verify", "-purpose", "sslclient", ...chain, file]);
      assert.equal(asClient?.ok, false, `a client below the ${kind} CA was accepted`);
    }
  },
});

Deno.test({
  name: "renewCa() creates a certificate that is interchangeable with the previous one",
  ignore: ignore || !installed("go"),
  async fn() {
    await using dir = await Folder.make();
    const key = await createKey("ecdsa-p256");
    const file = await dir.put("ca.key", key);
    // Go and OpenSSL encode names in different ways, and Go compares them byte by byte.
    const args = ["-key", file, "-subj", "/O=etcd", "-days", "1", "-utf8"];
    const ca = { crt: await openssl(["req", "-x509", "-new", ...args]), key };
    // NOW may be before the start of the certificate that OpenSSL has just created.
    const now = new Date();
    const next = { crt: await renewCa(ca, now), key };
    const hosts = ["10.5.0.2"];
    const issue = async (by: PemPair) =>
      (await issueServerLeaf({ ca: by, sans: sans(hosts), now, lifetimeMs: hoursMs(1) })).crt;
    const past = new Date(now.getTime() - hoursMs(90_000));
    const subject = { organization: ["etcd"] };
    const expired = await createCa({ kind: "ecdsa-p256", subject, now: past });
    const renewed = { ...expired, crt: await renewCa(expired, now) };
    const checks = [
      { crt: await issue(ca), roots: next.crt, hosts },
      { crt: await issue(next), roots: ca.crt, hosts },
      { crt: await issue(renewed), roots: expired.crt, hosts },
      { crt: await issue(renewed), roots: renewed.crt + expired.crt, hosts },
    ];
    assert.deepEqual(await acceptedByGo(checks), [hosts, hosts, [], hosts]);
    assert.deepEqual(await acceptedByOpenssl(checks), [hosts, hosts, [], hosts]);
  },
});

Deno.test({
  name: "issueServerLeaf() names the CA by its own key identifier, however that was computed",
  ignore,
  async fn() {
    await using dir = await Folder.make();
    const key = await createKey("ecdsa-p256");
    // Since Go 1.25, which Talos 1.12 uses, it is no longer the SHA-1 of the key.
    const crt = await openssl([
      ...["req", "-x509", "-new", "-key", await dir.put("ca.key", key), "-subj", "/O=kubernetes"],
      ...["-addext", "subjectKeyIdentifier=0102030405", "-addext", "authorityKeyIdentifier=keyid"],
    ]);
    const issuance = { ca: { crt, key }, now: new Date(), lifetimeMs: hoursMs(1) };
    const leaf = await issueServerLeaf({ ...issuance, sans: sans(["localhost"]) });
    await openssl(["verify", "-CAfile", await dir.put("ca.crt", crt)], leaf.crt);
  },
});
