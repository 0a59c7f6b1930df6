/** Describes what a takeover would change in an add-on. It has no side effects. */
import {
  fieldAt,
  isTalosEntry,
  type KubeObject,
  type Metadata,
  ownedValues,
  ownEntry,
} from "$lib/kube/mod.ts";

const POD = ".spec.template.spec";
/** These fields get sentences of their own. */
const DETAILED = ["containers", "image", "command", "args"];

interface Container {
  readonly name: string;
  readonly image?: string;
  readonly command?: readonly string[];
  readonly args?: readonly string[];
}

interface PodSpec {
  readonly containers: readonly Container[];
  readonly initContainers?: readonly Container[];
}

/** Whether the takeover keeps the field at a path, because a user has edited it. */
type IsEdited = (path: string) => boolean;

/** Returns a sentence for each change to a workload's pods or to a ConfigMap's data. */
export function takeoverChanges(wanted: KubeObject, live: KubeObject): string[] {
  const { managedFields = [], name } = live.metadata as Metadata;
  const edited = managedFields.filter((entry) => !isTalosEntry(entry) && entry !== ownEntry(live))
    .flatMap((entry) => [...ownedValues(live, entry).keys()]);
  // `image` must not match `imagePullPolicy`.
  const isEdited: IsEdited = (path) =>
    edited.some((one) => one.startsWith(path) && !/^\w/.test(one.slice(path.length)));
  if (wanted.kind === "ConfigMap") {
    const editedData = managedFields.filter((entry) => !isTalosEntry(entry))
      .flatMap(({ fieldsV1 = {} }) => Object.keys(Reflect.get(fieldsV1, "f:data") ?? {}));
    return differingKeys(wanted["data"], live["data"])
      .filter((key) => !editedData.includes(`f:${key}`))
      .map((key) => `replaces ${key} in ConfigMap ${name}`);
  }
  const [after, before] = [wanted, live].map((one) => fieldAt(one, POD) as PodSpec | undefined);
  if (!after || !before) return [];
  return podChanges(after, before, isEdited).map((change) => `${name}: ${change}`);
}

function podChanges(after: PodSpec, before: PodSpec, isEdited: IsEdited): string[] {
  const changes: string[] = [];
  const others = differingKeys(after, before).filter((key) => !isEdited(`${POD}.${key}`));
  for (const container of after.containers) {
    const old = before.containers.find(({ name }) => name === container.name);
    if (!old) {
      changes.push(`adds the container ${container.name} with the image ${container.image}`);
      continue;
    }
    const isKept = (key: string) => isEdited(`${POD}.containers[name="${old.name}"].${key}`);
    if (container.image !== old.image && !isKept("image")) {
      changes.push(`changes the image from ${old.image} to ${container.image}`);
    }
    if (!isKept("command") && !isKept("args")) changes.push(...argumentChanges(container, old));
    others.push(...differingKeys(container, old).filter((key) => !isKept(key)));
  }
  for (const list of ["initContainers", "containers"] as const) {
    for (const { name } of before[list] ?? []) {
      const stays = after[list]?.some((one) => one.name === name);
      if (stays || isEdited(`${POD}.${list}[name="${name}"]`)) continue;
      changes.push(`removes the container ${name}`);
    }
  }
  const fields = [...new Set(others)].filter((key) => !DETAILED.includes(key));
  return fields.length > 0 ? [...changes, `changes the pods' ${fields.join(", ")}`] : changes;
}

function argumentChanges(after: Container, before: Container): string[] {
  const wordsOf = ({ command = [], args = [] }: Container) => [...command, ...args];
  const onlyIn = (a: Container, b: Container) =>
    wordsOf(a).filter((word) => !wordsOf(b).includes(word)).join(" ");
  const added = onlyIn(after, before);
  const removed = onlyIn(before, after);
  return [
    ...removed ? [`removes ${removed} from the command`] : [],
    ...added ? [`adds ${added} to the command`] : [],
  ];
}

/** Returns the keys of `wanted` with values that `live` lacks, ignoring server-side defaults. */
function differingKeys(wanted: unknown, live: unknown): string[] {
  return Object.entries(wanted ?? {}).filter(([key, value]) => {
    const actual = Reflect.get(Object(live), key);
    return typeof value === "object" ? differingKeys(value, actual).length > 0 : value !== actual;
  }).map(([key]) => key);
}
