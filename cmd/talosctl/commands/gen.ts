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

const force = flag.boolean("overwrite files that exist", { short: "f" });

const caCommand = command({
  summary: "Generates a self-signed X.509 certificate authority",
  flags: {
    force,
    organization: flag.string("X.509 distinguished name for the Organization", { required: true }),
    hours: flag.int("the hours from now on which the certificate validity period ends", {
      fallback: CA_HOURS,
    }),
    rsa: flag.boolean("generate in RSA format"),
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
  summary: "Generates an Ed25519 private key",
  flags: { force, name: flag.string("the basename of the generated file", { required: true }) },
  async run({ force, name }) {
    await save(force, { [`${name}.key`]: await createKey("ed25519") });
  },
});

const csrCommand = command({
  summary: "Generates a CSR using an Ed25519 private key",
  flags: {
    force,
    key: flag.string("path to the PEM encoded EC or RSA PRIVATE KEY", { required: true }),
    ip: flag.string("generate the certificate for this IP address", { required: true }),
    roles: flag.list("roles of the certificate; without any, it is that of an administrator", {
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
  summary: "Generates an X.509 Ed25519 certificate",
  flags: {
    force,
    ca: flag.string("path to the PEM encoded CERTIFICATE", { required: true }),
    csr: flag.string("path to the PEM encoded CERTIFICATE REQUEST", { required: true }),
    name: flag.string("the basename of the generated file", { required: true }),
    hours: flag.int("the hours from now on which the certificate validity period ends", {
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
  summary: "Generates an X.509 Ed25519 key pair",
  flags: {
    force,
    organization: flag.string("X.509 distinguished name for the Organization", { required: true }),
    ip: flag.string("generate the certificate for this IP address"),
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
      summary: "Generates the folder of a cluster, for plan and sync",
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
      summary: "Adds an administrator of the cluster in a folder to your talosconfig",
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
  if (hours <= 0) throw new Error(`Cannot issue a certificate for ${hours} hours`);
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
