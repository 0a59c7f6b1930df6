import { isIP } from "node:net";
import { parseCertificate } from "./certificate.ts";
import { CA_HOURS, caExtensions, signItself } from "./issue.ts";
import { createCa, issueClientLeaf, issueServerLeaf } from "./mod.ts";
import type { PemPair } from "./mod.ts";
import { hoursMs, sans } from "./mod.ts";

/** Output and exit status of a command. */
export interface Ran {
  readonly ok: boolean;
  readonly stdout: string;
  readonly stderr: string;
}

/** Runs a command with `stdin`. Returns undefined when it is not installed. */
export async function run(
  command: string,
  args: string[],
  options: { stdin?: string; cwd?: string; env?: Record<string, string> } = {},
): Promise<Ran | undefined> {
  let child: Deno.ChildProcess;
  try {
    const { cwd, env = {} } = options;
    const io = { stdin: "piped", stdout: "piped", stderr: "piped" } as const;
    child = new Deno.Command(command, { args, ...io, env, ...(cwd ? { cwd } : {}) }).spawn();
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return undefined;
    throw error;
  }
  const writer = child.stdin.getWriter();
  await writer.write(new TextEncoder().encode(options.stdin ?? "")).catch(() => {});
  await writer.close().catch(() => {});
  const { success, stdout, stderr } = await child.output();
  const text = (bytes: Uint8Array): string => new TextDecoder().decode(bytes);
  return { ok: success, stdout: text(stdout), stderr: text(stderr) };
}

export function installed(command: string): boolean {
  try {
    return new Deno.Command(command, { args: ["version"], stdout: "null", stderr: "null" })
      .outputSync().success;
  } catch {
    return false;
  }
}

/** A temporary folder that is removed on disposal. */
export class Folder implements AsyncDisposable {
  private constructor(readonly path: string) {}

  static async make(): Promise<Folder> {
    return new Folder(await Deno.makeTempDir());
  }

  async put(name: string, text: string): Promise<string> {
    await Deno.writeTextFile(`${this.path}/${name}`, text);
    return `${this.path}/${name}`;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Deno.remove(this.path, { recursive: true });
  }
}

/**
 * Creates a cluster's CA, a server certificate for loopback and an administrator's client
 * certificate.
 */
export async function createTestCertificates(
  now = new Date(),
): Promise<{ ca: PemPair; server: PemPair; client: PemPair }> {
  const ca = await createCa({ kind: "ed25519", subject: { organization: ["talos"] }, now });
  const names = sans(["127.0.0.1", "::1", "node-a"]);
  const lifetimeMs = hoursMs(24);
  return {
    ca,
    server: await issueServerLeaf({
      ca,
      subject: { commonName: "node-a" },
      sans: names,
      now,
      lifetimeMs,
    }),
    client: await issueClientLeaf({
      ca,
      subject: { organization: ["os:admin"] },
      sans: sans(["127.0.0.1"]),
      now,
      lifetimeMs,
    }),
  };
}

/** A server certificate, a client's trust store, and the hosts to verify the certificate for. */
export interface ServerCheck {
  /** The certificate that the server presents. */
  readonly crt: string;
  /** Further certificates that the client knows, but does not trust. */
  readonly intermediates?: string;
  /** The certificates that the client trusts. */
  readonly roots: string;
  readonly hosts: readonly string[];
}

const GO_CLIENT = `package main

import (
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"os"
)

type check struct {
	Crt, Intermediates, Roots string
	Hosts                     []string
}

func main() {
	var checks []check
	if err := json.NewDecoder(os.Stdin).Decode(&checks); err != nil {
		panic(err)
	}
	accepted := make([][]string, len(checks))
	for i, c := range checks {
		accepted[i] = []string{}
		block, _ := pem.Decode([]byte(c.Crt))
		crt, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			continue
		}
		roots, intermediates := x509.NewCertPool(), x509.NewCertPool()
		roots.AppendCertsFromPEM([]byte(c.Roots))
		intermediates.AppendCertsFromPEM([]byte(c.Intermediates))
		for _, host := range c.Hosts {
			options := x509.VerifyOptions{Roots: roots, Intermediates: intermediates, DNSName: host}
			if _, err := crt.Verify(options); err == nil {
				accepted[i] = append(accepted[i], host)
			}
		}
	}
	json.NewEncoder(os.Stdout).Encode(accepted)
}
`;

/** Returns, for each check, the hosts for which a client written in Go accepts the certificate. */
export async function acceptedByGo(checks: readonly ServerCheck[]): Promise<string[][]> {
  await using dir = await Folder.make();
  const program = await dir.put("main.go", GO_CLIENT);
  const env = { GO111MODULE: "off" };
  const ran = await run("go", ["run", program], { stdin: JSON.stringify(checks), env });
  if (!ran?.ok) throw new Error(`Cannot run the Go client: ${ran?.stderr}`);
  return JSON.parse(ran.stdout);
}

/**
 * Returns, for each check, the hosts for which a client that uses OpenSSL accepts the certificate.
 */
export async function acceptedByOpenssl(checks: readonly ServerCheck[]): Promise<string[][]> {
  await using dir = await Folder.make();
  const files = await Promise.all(checks.map(({ crt }, i) => dir.put(`${i}.pem`, crt)));
  const accepted = checks.map((): string[] => []);
  // One process checks many certificates for one host.
  const groups = Map.groupBy(
    checks.keys(),
    (i) => JSON.stringify([checks[i]!.roots, checks[i]!.intermediates ?? "", checks[i]!.hosts]),
  );
  for (const [group, members] of groups) {
    const [roots, intermediates, hosts] = JSON.parse(group) as [string, string, string[]];
    const trust = ["-CAfile", await dir.put("roots.pem", roots)].concat(
      intermediates ? ["-untrusted", await dir.put("intermediates.pem", intermediates)] : [],
    );
    for (const host of hosts) {
      const name = [isIP(host) ? "-verify_ip" : "-verify_hostname", host];
      const args = ["verify", "-purpose", "sslserver", ...name, ...trust];
      const ran = await run("openssl", [...args, ...members.map((i) => files[i]!)]);
      const lines = new Set(ran?.stdout.split("\n"));
      for (const i of members) if (lines.has(`${files[i]}: OK`)) accepted[i]!.push(host);
    }
  }
  return accepted;
}

/**
 * Returns another certificate for a CA, valid for ten years from `now`. The name and the key stay
 * the same, so programs that trust only one of the two accept everything that the CA signs.
 */
export async function renewCa({ crt, key }: PemPair, now: Date): Promise<string> {
  const name = parseCertificate(crt, "CA certificate").subjectName;
  const lifetimeMs = hoursMs(CA_HOURS);
  return await signItself({ key, name, now, lifetimeMs }, caExtensions());
}
