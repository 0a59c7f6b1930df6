/** `waitFor`: the user's conditions, which have to hold before a node is drained or rebooted. */
import { matchesObject, objectExpressionFault } from "$lib/cel/mod.ts";
import {
  describeObject,
  eachObject,
  type KubeCall,
  type KubeClient,
  type KubeObject,
} from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

/** A CEL expression that has to be true for each object of a kind, in the variable `object`. */
export interface WaitCondition {
  readonly apiVersion: string;
  readonly kind: string;
  /** Default: all namespaces. */
  readonly namespace?: string | undefined;
  /** Default: all objects. With a name, the object has to exist. */
  readonly name?: string | undefined;
  readonly expression: string;
}

const KEYS = ["apiVersion", "kind", "namespace", "name", "expression"];

/**
 * Checks the value of `waitFor` in a file.
 *
 * @throws {Error} that names the entry and its field
 */
export function readConditions(value: unknown): WaitCondition[] {
  if (value === undefined || value === null) return [];
  if (!Array.isArray(value)) throw new Error("waitFor: expected a list");
  return value.map((entry, index) => {
    for (const [key, text] of Object.entries(entry ?? {})) {
      if (!KEYS.includes(key)) {
        throw new Error(`unknown key waitFor[${index}].${key}; valid keys are ${KEYS.join(", ")}`);
      }
      if (typeof text !== "string") throw new Error(`waitFor[${index}].${key}: expected a string`);
    }
    const fault = invalidField(entry ?? {});
    if (fault !== undefined) throw new Error(`waitFor[${index}].${fault}`);
    return entry;
  });
}

/** Returns the field that is not valid, with the reason. */
function invalidField(condition: Partial<WaitCondition>): string | undefined {
  const { apiVersion = "", kind, expression } = condition;
  // It becomes a part of a URL, so nothing else may pass.
  if (!/^([a-z0-9][a-z0-9.-]*\/)?v[a-z0-9]+$/.test(apiVersion)) {
    return `apiVersion is "${apiVersion}": expected a value such as apps/v1`;
  }
  if (!kind) return "kind is required";
  if (kind === "Secret") return "kind: Secrets cannot be used";
  if (!expression) return "expression is required";
  const fault = objectExpressionFault(expression);
  return fault && `expression: ${fault}`;
}

/**
 * Returns why a condition does not hold, or undefined if it does. The text names objects, and
 * quotes none of their values.
 */
export async function conditionFault(
  kube: Pick<KubeClient, "list" | "typeOf">,
  condition: WaitCondition,
  call: KubeCall,
): Promise<string | undefined> {
  const { apiVersion, kind, namespace, name, expression } = condition;
  const invalid = invalidField(condition);
  if (invalid !== undefined) return invalid;
  try {
    const type = await kube.typeOf(apiVersion, kind, call);
    if (!type) return `the API server does not serve the kind ${kind} in ${apiVersion}`;
    const select = {
      ...namespace && { namespace },
      ...name && { fieldSelector: `metadata.name=${name}` },
    };
    let count = 0;
    // An expression can read any field, and would give a wrong result for one that was cut.
    const objects = eachObject<KubeObject>(kube, type, select, { ...call, isWhole: true });
    for await (const object of objects) {
      const fault = objectFault(expression, { ...object, apiVersion, kind });
      if (fault !== undefined) return fault;
      count++;
    }
    return name && count === 0 ? `${kind} ${name} does not exist` : undefined;
  } catch (error) {
    return messageOf(error);
  }
}

function objectFault(expression: string, object: KubeObject): string | undefined {
  const what = describeObject(object);
  try {
    return matchesObject(expression, object) ? undefined : `${what} does not satisfy ${expression}`;
  } catch (error) {
    return `cannot evaluate ${expression} for ${what}: ${messageOf(error)}`;
  }
}
