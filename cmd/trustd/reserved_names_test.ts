// @size ci
import assert from "node:assert/strict";
import { createClient } from "@connectrpc/connect";
import { tempDir } from "$lib/files/mod.ts";
import {
  createCsr,
  createKey,
  hoursMs,
  inspectCertificate,
  type Sans,
  type Subject,
} from "$lib/pki/mod.ts";
import { acceptedByGo, acceptedByOpenssl, installed, type ServerCheck } from "$lib/pki/testing.ts";
import { tlsTransport } from "$lib/grpc/mod.ts";
import { TestPki } from "$lib/grpc/testing.ts";
import { SecurityService } from "$proto/security/security_pb.ts";
import { Trustd } from "./main.ts";

const TOKEN = "abcdef.0123456789abcdef";
const RESERVED = ["10.5.0.2", "fd00::2", "master-1", "api.cluster.test"];

/** A certificate request of an attacker, with names in any spelling and of any type. */
interface Request {
  readonly sans: Sans;
  readonly subject: Subject;
}

/** Returns spellings that might disguise a reserved name. */
function spellings(name: string): string[] {
  const isAddress = /^[\d.]+$|:/.test(name);
  return [
    name,
    ...["%x", "%", ".", "..", " ", "\t", "\n", "\0", "\0.example.com", ":443", "/32"].map((end) =>
      name + end
    ),
    ...[" ", ".", "*.", "[", "https://"].map((start) => start + name),
    `[${name}]`,
    name.toUpperCase(),
    name[0]!.toUpperCase() + name.slice(1),
    ...(isAddress && !name.includes(":") ? [`::ffff:${name}`, "::ffff:a05:2", "0xa050002"] : []),
    ...(isAddress && !name.includes(":") ? ["10.5.2", "167051266", "012.05.0.02"] : []),
    ...(name.includes(":") ? ["fd00:0:0:0:0:0:0:2", "FD00::0002"] : []),
  ];
}

/** Returns random spellings, the same ones in each run. */
function* randomSpellings(count: number): Generator<string> {
  let seed = 1;
  const next = (below: number) => {
    seed = (seed * 48_271) % 0x7fffffff;
    return seed % below;
  };
  const parts = ["%", ".", " ", "[", "]", "*", "\0", "\u212a", "-", ":", "::ffff:", "0"];
  for (let i = 0; i < count; i++) {
    let name = RESERVED[next(RESERVED.length)]!;
    for (let changes = 1 + next(3); changes > 0; changes--) {
      const at = next(2) === 0 ? next(2) * name.length : next(name.length + 1);
      name = name.slice(0, at) + parts[next(parts.length)] + name.slice(at);
    }
    yield name;
  }
}

function requests(): Request[] {
  const names = [...RESERVED.flatMap(spellings), ...randomSpellings(50)];
  return names.flatMap((name) => [
    { sans: { ips: [], dns: [name] }, subject: {} },
    { sans: { ips: ["10.5.0.9"], dns: [name] }, subject: {} },
    // OpenSSL compares host names with the common name if there is no DNS name.
    { sans: { ips: ["10.5.0.9"], dns: [] }, subject: { commonName: name } },
    ...(name.includes(":") || /^[\d.]+$/.test(name)
      ? [{ sans: { ips: [name], dns: ["worker-1"] }, subject: {} }]
      : []),
  ]);
}

Deno.test({
  name: "Trustd signs no certificate that Go or OpenSSL accept for a reserved name",
  ignore: !installed("go") || !installed("openssl"),
  async fn() {
    await using folder = await tempDir();
    const pki = await TestPki.create();
    // Each call is a minute later than the previous one, so that it is not rate-limited.
    let calls = 0;
    const clock = { now: () => Date.now(), monotonic: () => ++calls * 60_000 };
    const trustd = new Trustd({
      host: "127.0.0.1",
      port: 0,
      exchange: folder.path,
      clock,
      log: () => {},
    });
    const { cert, key: serverKey } = await pki.server();
    await trustd.configure({
      ca: pki.ca,
      acceptedCas: pki.ca.crt,
      certificate: { crt: cert, key: serverKey },
      token: TOKEN,
      reserved: { names: RESERVED, domains: ["svc"], networks: [] },
      files: {},
      lifetimeMs: hoursMs(24),
    });
    const transport = tlsTransport({ host: "127.0.0.1", port: trustd.port!, ca: pki.ca.crt });
    const client = createClient(SecurityService, transport);
    const key = await createKey("ecdsa-p256");
    // Grouped by what clients see, because many requests lead to the same certificate.
    const signed = new Map<string, ServerCheck>();
    const ask = async (request: Request) => {
      // Some spellings cannot be encoded in a request.
      const csr = await createCsr({ key, ...request }).catch(() => undefined);
      if (csr === undefined) return;
      const data = new TextEncoder().encode(csr);
      const answer = await client.certificate({ csr: data }, { headers: { token: TOKEN } })
        .catch(() => undefined);
      if (!answer) return;
      const crt = new TextDecoder().decode(answer.crt);
      const { subject, sans } = inspectCertificate(crt);
      signed.set(JSON.stringify([subject, sans]), {
        crt,
        roots: pki.ca.crt,
        hosts: [...RESERVED, "10.5.0.9", "worker-1"],
      });
    };
    const waiting = requests();
    while (waiting.length > 0) await Promise.all(waiting.splice(0, 8).map(ask));
    transport.close();
    await trustd.close();
    const checks = [...signed.values()];
    const accepted = [...await acceptedByGo(checks), ...await acceptedByOpenssl(checks)];
    // The valid names in the same requests are signed, so trustd did process them.
    assert.ok(accepted.flat().includes("10.5.0.9") && accepted.flat().includes("worker-1"));
    assert.deepEqual(accepted.flat().filter((host) => RESERVED.includes(host)), []);
  },
});
