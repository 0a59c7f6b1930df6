/** The templates of `get --output jsonpath=`, in the syntax of kubectl. */
import { jsonpath, type JSONValue } from "json-p3";
import { UsageError } from "$lib/cli/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

type Select = (value: unknown) => unknown[];

/** An action in braces, which can also be in its quotes, or the text between two actions. */
const PART = /\{(?:"(?:\\.|[^"\\])*"|'[^']*'|[^}"'])*\}|[^{]+|\{/g;

/**
 * Returns a function that lists the results of a template.
 *
 * @throws {UsageError} if it is invalid
 */
export function compileTemplate(template: string): Select {
  try {
    if (template === "") throw new SyntaxError("it is empty");
    return sequence([...template.match(PART)!], false);
  } catch (error) {
    throw new UsageError(
      `Cannot parse the --output template "${template}": ${messageOf(error)}; ` +
        "use a template such as jsonpath='{.metadata.id}'",
    );
  }
}

/** Takes items from `parts`, up to the end of the template or of the range. */
function sequence(parts: string[], inRange: boolean): Select {
  const steps: Select[] = [];
  while (parts.length > 0) {
    const part = parts.shift()!;
    if (part === "{") throw new SyntaxError("unclosed brace");
    const action = part.startsWith("{") ? part.slice(1, -1).trim() : JSON.stringify(part);
    if (action === "end" && inRange) break;
    if (/^["']/.test(action)) {
      const text = JSON.parse(`"${action.slice(1, -1)}"`);
      steps.push(() => [text]);
    } else if (action.startsWith("range ")) {
      const items = path(action.slice("range ".length).trim());
      const body = sequence(parts, true);
      steps.push((value) => items(value).flatMap(body));
    } else steps.push(path(action));
  }
  return (value) => steps.flatMap((step) => step(value));
}

function path(text: string): Select {
  // kubectl allows keys such as `.kubernetes\.io/os`, which the standard wants in brackets.
  const standard = text.replace(/^[@$]|^\.$/, "").replace(
    /"[^"]*"|'[^']*'|(\.?)\.([A-Za-z_](?:\\\.|[\w/-])*)/g,
    (all, deep, key) => key ? `${deep && ".."}["${key.replaceAll("\\", "")}"]` : all,
  );
  const query = jsonpath.compile(`$${standard}`);
  return (value) => query.query(value as JSONValue).values();
}
