import { flag, UsageError } from "$lib/cli/mod.ts";
import { type BuildInfo, buildInfo } from "$lib/version/mod.ts";
import { type Session, tableCommand } from "../session.ts";

export const versionCommand = tableCommand({
  flags: {
    client: flag.boolean("show only talosctl's version, without contacting a node"),
    insecure: flag.boolean(
      "connect to a node in maintenance mode (encrypted, but not authenticated)",
      { short: "i" },
    ),
    json: flag.boolean("print only each node's response, as one line of JSON"),
    short: flag.boolean("show only the version numbers"),
  },
  async run({ client: clientOnly, insecure, json, short }, session: Session) {
    const { out } = session;
    const build = buildInfo();
    if (json && (out.encode || short)) {
      throw new UsageError("--json cannot be used with --output or --short");
    }
    if (json && clientOnly) return out.line(JSON.stringify({ version: clientFacts(build) }));
    if (out.encode) out.record([["NODE", ""], ...versionFields(clientFacts(build))]);
    else if (!json) {
      out.line("Client:");
      for (const line of short ? [`Talos ${build.tag}`] : versionLines(clientFacts(build))) {
        out.line(line);
      }
    }
    if (clientOnly) return;
    const { MachineService, VersionSchema } = await import("$proto/machine/machine_pb.ts");
    const { toJsonString } = await import("@bufbuild/protobuf");
    const client = insecure ? await session.maintenanceClient([]) : await session.client();
    if (!out.encode && !json) out.line("Server:");
    // In maintenance mode a node answers only clients of Talos 1.x, with its tag after a "+".
    const options = insecure ? { headers: { runtime: "Talos" } } : {};
    for (
      const { node, message } of await client.unary(MachineService.method.version, {}, options)
    ) {
      const facts = message.version;
      if (facts && insecure) facts.tag = facts.tag.replace(/^.*\+/, "");
      if (json) {
        out.line(toJsonString(VersionSchema, message));
        continue;
      }
      if (out.encode) {
        out.record([["NODE", node], ...facts ? versionFields(facts) : []]);
        continue;
      }
      out.line(`\tNODE:        ${node}`);
      if (!facts) continue;
      for (const line of short ? [`\tTag:         ${facts.tag}`] : versionLines(facts)) {
        out.line(line);
      }
    }
  },
});

/** Build information of the client or a node. */
export interface VersionFacts {
  readonly tag: string;
  readonly sha: string;
  readonly built: string;
  /** The language runtime. The API calls it Go version. */
  readonly goVersion: string;
  readonly os: string;
  readonly arch: string;
}

/** Returns the client's build information in the form of the API. */
function clientFacts(build: BuildInfo): VersionFacts {
  return { ...build, goVersion: build.runtime };
}

/** Returns names and values for `--output json`. */
function versionFields({ tag, sha, built, os, arch }: VersionFacts): string[][] {
  return [["TAG", tag], ["SHA", sha], ["BUILT", built], ["OS", os], ["ARCH", arch]];
}

/** Returns the five lines that describe a build. */
function versionLines(facts: VersionFacts): string[] {
  return [
    `\tTag:         ${facts.tag}`,
    `\tSHA:         ${facts.sha}`,
    `\tBuilt:       ${facts.built}`,
    `\tGo version:  ${facts.goVersion}`,
    `\tOS/Arch:     ${facts.os}/${facts.arch}`,
  ];
}
