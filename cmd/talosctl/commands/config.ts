import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { exactly, flag, group, splitList } from "$lib/cli/mod.ts";
import {
  addContext,
  changeTalosconfig,
  contextOf,
  parseTalosconfig,
  saveTalosconfig,
  setEndpoints,
  setNodes,
  Talosconfig,
  useContext,
  withoutContext,
} from "$lib/talosconfig/mod.ts";
import { CLIENT_CERT_MS, CLIENT_ROLES } from "$lib/access/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { readText } from "../files.ts";
import { chosenContext, requireContext } from "../client/target.ts";
import { command, type Session, tableCommand } from "../session.ts";
import { contextNames, knownNodes } from "./_completion.ts";
import { mergeContexts } from "../client/contexts.ts";

const addCommand = command({
  summary: "Create a context from certificate and key files",
  args: exactly("<context>"),
  flags: {
    ca: flag.string("cluster CA certificate file (PEM)", { required: true }),
    crt: flag.string("client certificate file (PEM)", { required: true }),
    force: flag.boolean("overwrite an existing context even if it has a different key"),
    key: flag.string("client private key file (PEM)", { required: true }),
  },
  async run(flags, session: Session, [name = ""]) {
    const pem = {
      ca: await readPem(flags.ca, "CERTIFICATE"),
      crt: await readPem(flags.crt, "CERTIFICATE"),
      key: await readPem(flags.key, "PRIVATE KEY"),
    };
    const context = contextOf(pem);
    await changeTalosconfig(Deno, await session.talosconfigPath(), (config) => {
      const present = config.find(name)?.key;
      if (flags.force || !present || present === context.key) {
        return addContext(config, name, context);
      }
      throw new Error(
        `Cannot add context "${name}": it already exists with a different key; ` +
          "choose another name, or use --force to overwrite it",
      );
    });
  },
  complete: () => Promise.resolve([]),
});

/**
 * Reads a PEM file.
 *
 * @throws {Error} if it has no block of this type, for example because files were swapped
 */
async function readPem(path: string, type: "CERTIFICATE" | "PRIVATE KEY"): Promise<string> {
  const text = await readText(path);
  // The type of a key can have a prefix, such as "EC PRIVATE KEY".
  if (new RegExp(`-----BEGIN ([A-Z0-9]+ )?${type}-----`).test(text)) return text;
  throw new Error(`Cannot use "${path}": it does not contain a PEM-encoded ${type.toLowerCase()}`);
}

const contextCommand = command({
  summary: "Switch to another context",
  args: exactly("<context>"),
  run: (_flags, session: Session, [name = ""]) =>
    edit(session, (config) => {
      requireContext(config, name);
      return useContext(config, name);
    }),
  complete: (session, args) => args.length > 0 ? Promise.resolve([]) : contextNames(session),
});

const removeCommand = command({
  summary: "Delete a context and its credentials",
  args: exactly("<context>"),
  flags: {
    noconfirm: flag.boolean("ignored, because this command never prompts", {
      short: "y",
      hidden: true,
    }),
  },
  run: (_flags, session: Session, [name = ""]) =>
    edit(session, (config) => {
      requireContext(config, name);
      const left = withoutContext(config, name);
      if (left.current !== config.current) {
        session.out.note(
          left.current === ""
            ? "no contexts remain"
            : `the current context is now "${left.current}"`,
        );
      }
      return left;
    }),
  complete: (session, args) => args.length > 0 ? Promise.resolve([]) : contextNames(session),
});

const contextsCommand = tableCommand({
  summary: "List all contexts",
  async run(_flags, session: Session) {
    const shownNodes = session.out.encode ? Infinity : SHOWN_NODES;
    session.out.table(contextRows(await session.talosconfig(), shownNodes));
  },
});

const endpointCommand = command({
  summary: "Choose which endpoints the current context connects to",
  description: `Choose which endpoints the current context connects to

Pass an empty string ("") to clear the list.`,
  args: { usage: "<endpoint>...", min: 1, max: Infinity, allowsEmpty: true },
  complete: knownNodes,
  run: (_flags, session: Session, endpoints) =>
    editContext(session, (config) => setEndpoints(config, endpoints.flatMap(splitList))),
});

const nodeCommand = command({
  summary: "Choose which nodes the current context targets by default",
  description: `Choose which nodes the current context targets by default

Pass an empty string ("") to clear the list.`,
  args: { usage: "<node>...", min: 1, max: Infinity, allowsEmpty: true },
  complete: knownNodes,
  run: (_flags, session: Session, nodes) =>
    editContext(session, (config) => setNodes(config, nodes.flatMap(splitList))),
});

const mergeCommand = command({
  summary: "Import the contexts from another talosconfig",
  description: `Import the contexts from another talosconfig

If a name is already taken, the imported context is renamed unless you pass --overwrite.`,
  args: exactly("<from>"),
  flags: {
    overwrite: flag.boolean("replace existing contexts instead of renaming the imported ones"),
  },
  async run({ overwrite }, session: Session, [from = ""]) {
    const added = parseTalosconfig(await readText(from), from);
    const say = (line: string): void => session.out.line(line);
    await mergeContexts(await session.talosconfigPath(), added, { overwrite, say });
  },
});

export const configCommand = group<Session>({
  children: [
    { names: ["add"], load: () => Promise.resolve(addCommand) },
    { names: ["context", "use-context"], load: () => Promise.resolve(contextCommand) },
    { names: ["contexts", "get-contexts"], load: () => Promise.resolve(contextsCommand) },
    { names: ["endpoint", "endpoints"], load: () => Promise.resolve(endpointCommand) },
    {
      names: ["export"],
      load: async () => (await import("./config_export.ts")).configExportCommand,
    },
    {
      names: ["generate"],
      hidden: true,
      load: async () => (await import("./gen_config.ts")).genConfigCommand,
    },
    { names: ["info"], load: async () => (await import("./config_info.ts")).configInfoCommand },
    { names: ["merge"], load: () => Promise.resolve(mergeCommand) },
    { names: ["new"], load: () => Promise.resolve(configNewCommand) },
    { names: ["node", "nodes"], load: () => Promise.resolve(nodeCommand) },
    { names: ["remove", "delete-context"], load: () => Promise.resolve(removeCommand) },
  ],
});

async function edit(
  session: Session,
  change: (config: Talosconfig, path: string) => Talosconfig,
): Promise<void> {
  const path = await session.selection.existingTalosconfigPath();
  await changeTalosconfig(Deno, path, (config) => change(config, path));
}

/** Edits the context selected by `--context`. The current context stays current. */
async function editContext(
  session: Session,
  change: (config: Talosconfig) => Talosconfig,
): Promise<void> {
  const context = session.selection.targetFlags.context;
  await session.selection.checkCurrentContext(await session.talosconfig());
  await edit(session, (config, path) => {
    chosenContext(config, context, path);
    if (context === "" || context === config.current) return change(config);
    const changed = change(useContext(config, context));
    return config.find(config.current) ? useContext(changed, config.current) : changed;
  });
}

/** Maximum number of nodes per context in the table. JSON and YAML list all nodes. */
const SHOWN_NODES = 3;

/**
 * Returns the table of `config contexts`, sorted by name, with at most `maxNodes` nodes for each
 * context.
 */
function contextRows(config: Talosconfig, maxNodes: number): string[][] {
  const rows = config.names.sort().map((name) => {
    const { endpoints = [], nodes = [] } = config.find(name) ?? {};
    const shown = nodes.slice(0, maxNodes).join(",");
    return [
      name === config.current ? "*" : "",
      name,
      endpoints.join(","),
      nodes.length > maxNodes ? `${shown}...` : shown,
    ];
  });
  return [["CURRENT", "NAME", "ENDPOINTS", "NODES"], ...rows];
}

const configNewCommand = command({
  summary: "Issue new credentials and save them as a talosconfig",
  description: `Issue new credentials and save them as a talosconfig

A control plane node signs the client certificate. The file is written to ./talosconfig unless you
give a path.`,
  args: { usage: "[path]", min: 0, max: 1 },
  flags: {
    crtTtl: flag.duration("how long the certificate is valid", { fallback: CLIENT_CERT_MS }),
    roles: flag.list(`roles to grant (${CLIENT_ROLES.join(", ")})`, {
      fallback: ["os:admin"],
      choices: CLIENT_ROLES,
    }),
  },
  async run({ crtTtl, roles }, session: Session, [path = "talosconfig"]) {
    if (await statIfPresent(path)) {
      throw new Error(`Cannot write "${path}": it already exists; choose another file name`);
    }
    const client = await session.oneNodeClient("config new");
    const request = { roles: [...roles], crtTtl: durationFromMs(crtTtl) };
    const [answer] = await client.unary(MachineService.method.generateClientConfiguration, request);
    if (!answer) throw new Error("Cannot create a talosconfig: the node sent an empty response");
    const created = Talosconfig.parse(new TextDecoder().decode(answer.message.talosconfig));
    const { endpoints } = await session.resolvedTarget();
    await saveTalosconfig(Deno, path, setEndpoints(created, endpoints));
    session.out.line(`created ${path}`);
  },
});
