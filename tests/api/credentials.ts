import { createCa, hoursMs, issueClientLeaf, issueLeaf, type PemPair } from "$lib/pki/mod.ts";

/** A client certificate that a node must reject. Without `pair`, the client sends none. */
export interface BadCredentials {
  readonly label: string;
  readonly pair?: PemPair;
}

/** Creates an admin certificate signed by `ca`, valid for an hour. */
export function adminOf(ca: PemPair): Promise<PemPair> {
  const subject = { organization: ["os:admin"] };
  return issueClientLeaf({ ca, subject, now: new Date(), lifetimeMs: hoursMs(1) });
}

/** Returns all kinds of client certificates that a node with this CA must reject. */
export async function badCredentials(ca: PemPair): Promise<BadCredentials[]> {
  const now = new Date();
  const at = (hours: number): Date => new Date(now.getTime() + hoursMs(hours));
  const subject = { organization: ["os:admin"] };
  const lifetimeMs = hoursMs(1);
  // This CA has the same name as the node's, so only the signature differs.
  const other = await createCa({ kind: "ed25519", subject: { organization: ["talos"] }, now });
  // The expired certificate ended a minute ago: long enough to cover clock skew, and within the
  // validity of the CA.
  return [
    { label: "no certificate" },
    { label: "another CA", pair: await adminOf(other) },
    { label: "a CA as its own client", pair: other },
    {
      label: "expired",
      pair: await issueClientLeaf({
        ca,
        subject,
        now: new Date(now.getTime() - 60_000),
        lifetimeMs: 1_000,
      }),
    },
    {
      label: "not yet valid",
      pair: await issueClientLeaf({ ca, subject, now: at(24), lifetimeMs }),
    },
    {
      label: "server only",
      pair: await issueLeaf({
        ca,
        subject,
        kind: "ed25519",
        usages: ["serverAuth"],
        now,
        lifetimeMs,
      }),
    },
  ];
}

/** Writes a certificate and its key to files. Returns the command-line options with their paths. */
export async function credentialOptions(
  dir: string,
  ca: string,
  pair: PemPair | undefined,
): Promise<string[]> {
  const put = async (name: string, text: string): Promise<string> => {
    const path = `${dir}/${crypto.randomUUID()}-${name}`;
    await Deno.writeTextFile(path, text, { mode: 0o600 });
    return path;
  };
  const options = ["--ca", await put("ca.crt", ca)];
  if (!pair) return options;
  const crt = await put("client.crt", pair.crt);
  return [...options, "--crt", crt, "--key", await put("client.key", pair.key)];
}
