import { CLIENT_ROLES } from "$lib/access/mod.ts";
import { flag, group } from "$lib/cli/mod.ts";
import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import {
  CA_HOURS,
  createCa,
  createCsr,
  createKey,
  hoursMs,
  keySpki,
  type PemPair,
  sans,
  signCsr,
} from "$lib/pki/mod.ts";
import { readText, refuseToOverwrite, SECRET, writeWhole } from "../files.ts";
import { command, type Session } from "../session.ts";

const force = flag.boolean("overwrite existing files", { short: "f" });

const caCommand = command({
  summary: "Generate a root CA certificate and its key",
  flags: {
    force,
    organization: flag.string(
      "organization in the certificate's subject; also names the output files",
      { required: true },
    ),
    hours: flag.int("how long the certificate is valid, in hours", {
      fallback: CA_HOURS,
    }),
    rsa: flag.boolean("use a 4096-bit RSA key instead of Ed25519"),
  },
  async run({ force, organization, hours, rsa }) {
    const ca = await createCa({
      kind: rsa ? "rsa-4096" : "ed25519",
      subject: { organization: [organization] },
      now: new Date(),
      lifetimeMs: lifetimeMs(hours),
    });
    await save(force, {
      [`${organization}.crt`]: ca.crt,
      [`${organization}.sha256`]: spkiHash(ca.key),
      [`${organization}.key`]: ca.key,
    });
  },
});

const keyCommand = command({
  summary: "Generate a private key (Ed25519)",
  flags: {
    force,
    name: flag.string("output file name, without the .key extension", { required: true }),
  },
  async run({ force, name }) {
    await save(force, { [`${name}.key`]: await createKey("ed25519") });
  },
});

const csrCommand = command({
  summary: "Generate a certificate signing request (CSR) for a key",
  flags: {
    force,
    key: flag.string("private key file (PEM); the CSR is written next to it", { required: true }),
    ip: flag.string("IP address to include as a subject alternative name", { required: true }),
    roles: flag.list("roles to request; a certificate without roles has admin access", {
      choices: CLIENT_ROLES,
    }),
  },
  async run({ force, key, ip, roles }) {
    const csr = await createCsr({
      key: await readText(key),
      sans: addressSans(ip),
      ...roles.length > 0 ? { subject: { organization: roles } } : {},
    });
    await save(force, { [`${key.replace(/\.[^./\\]*$/, "")}.csr`]: csr });
  },
});

const crtCommand = command({
  summary: "Sign a CSR with a CA to issue a certificate",
  flags: {
    force,
    ca: flag.string("path to the CA's .crt and .key files, without the extension", {
      required: true,
    }),
    csr: flag.string("CSR file to sign (PEM)", { required: true }),
    name: flag.string("output file name, without the .crt extension", { required: true }),
    hours: flag.int("how long the certificate is valid, in hours", {
      fallback: 24,
    }),
  },
  async run({ force, ca, csr, name, hours }) {
    const crt = await signCsr({
      ca: { crt: await readText(`${ca}.crt`), key: await readText(`${ca}.key`) },
      csr: await readText(csr),
      usages: ["serverAuth", "clientAuth"],
      now: new Date(),
      lifetimeMs: lifetimeMs(hours),
    });
    await save(force, { [`${name}.crt`]: crt });
  },
});

const keypairCommand = command({
  summary: "Generate a self-signed certificate and its key",
  flags: {
    force,
    organization: flag.string(
      "organization in the certificate's subject; also names the output files",
      { required: true },
    ),
    ip: flag.string("IP address to include as a subject alternative name"),
  },
  async run({ force, organization, ip }) {
    const pair = await keypair(organization, ip);
    await save(force, {
      [`${organization}.crt`]: pair.crt,
      [`${organization}.key`]: pair.key,
    });
  },
});

export const genCommand = group<Session>({
  children: [
    { names: ["ca"], load: () => Promise.resolve(caCommand) },
    {
      names: ["cluster"],
      summary: "Generate a cluster folder to use with plan and sync",
      load: async () => (await import("./folder.ts")).genClusterCommand,
    },
    {
      names: ["config"],
      load: async () => (await import("./gen_config.ts")).genConfigCommand,
    },
    { names: ["crt"], load: () => Promise.resolve(crtCommand) },
    { names: ["csr"], load: () => Promise.resolve(csrCommand) },
    { names: ["key"], load: () => Promise.resolve(keyCommand) },
    { names: ["keypair"], load: () => Promise.resolve(keypairCommand) },
    {
      names: ["secrets"],
      load: async () => (await import("./gen_config.ts")).genSecretsCommand,
    },
    {
      names: ["talosconfig"],
      summary: "Add admin credentials for a cluster folder to your talosconfig",
      load: async () => (await import("./folder.ts")).genTalosconfigCommand,
    },
  ],
});

/** Creates a self-signed certificate and its key, optionally for an IP address. */
async function keypair(organization: string, ip: string): Promise<PemPair> {
  const subject = { organization: [organization] };
  const now = new Date();
  const pair = await createCa({ kind: "ed25519", subject, now });
  if (ip === "") return pair;
  // CA certificates contain no addresses, so the same key requests a second certificate.
  const csr = await createCsr({ key: pair.key, subject, sans: addressSans(ip) });
  const crt = await signCsr({
    ca: pair,
    csr,
    usages: ["serverAuth", "clientAuth"],
    now,
    lifetimeMs: hoursMs(CA_HOURS),
  });
  return { crt, key: pair.key };
}

function addressSans(ip: string): ReturnType<typeof sans> {
  const names = sans([ip]);
  if (names.ips.length === 0) throw new Error(`invalid IP: "${ip}"`);
  return names;
}

function lifetimeMs(hours: number): number {
  if (hours <= 0) {
    throw new Error(
      `Cannot issue a certificate that is valid for ${hours} hours: --hours must be positive`,
    );
  }
  return hoursMs(hours);
}

/** Returns the SHA-256 hash of the public key, for pinning. */
function spkiHash(key: string): string {
  return `sha256:${createHash("sha256").update(Buffer.from(keySpki(key))).digest("hex")}`;
}

/** Writes files. Without `force`, writes none if one exists: it may be the only copy of a key. */
async function save(
  force: boolean,
  files: Readonly<Record<string, string>>,
): Promise<void> {
  if (!force) await refuseToOverwrite(Object.keys(files));
  for (const [path, text] of Object.entries(files)) {
    await writeWhole(path, text, SECRET);
  }
}
