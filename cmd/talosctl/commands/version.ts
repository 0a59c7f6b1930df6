import { flag } from "$lib/cli/mod.ts";
import { type BuildInfo, buildInfo } from "$lib/version/mod.ts";
import { type Session, tableCommand } from "../session.ts";

export const versionCommand = tableCommand({
  flags: {
    client: flag.boolean("Print client version only"),
    short: flag.boolean("Print the short version"),
  },
  async run({ client: clientOnly, short }, session: Session) {
    const { out } = session;
    const build = buildInfo();
    if (out.encode) out.record([["NODE", ""], ...versionFields(clientFacts(build))]);
    else {
      out.line("Client:");
      for (const line of short ? [`Talos ${build.tag}`] : versionLines(clientFacts(build))) {
        out.line(line);
      }
    }
    if (clientOnly) return;
    const { MachineService } = await import("$proto/machine/machine_pb.ts");
    const client = await session.client();
    if (!out.encode) out.line("Server:");
    for (const { node, message } of await client.unary(MachineService.method.version, {})) {
      const facts = message.version;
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
