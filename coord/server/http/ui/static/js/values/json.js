// Indents JSON token by token. Parsing it into objects would round numbers, drop duplicate keys and
// reorder numeric ones. Pure.

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\[\s*\]|\{\s*\}|[[\]{},:]|[^\s[\]{},:]+/g;
/** Indentation grows with the square of the depth. */
const DEPTH_MAX = 100;

/** Changes only the spacing between tokens and the escapes in strings. Null if `text` is not JSON. */
export function indented(text) {
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  const line = (depth) => `\n${"  ".repeat(depth)}`;
  let depth = 0;
  let result = "";
  for (const [token] of text.matchAll(TOKEN)) {
    if (token === "[" || token === "{") result += token + line(++depth);
    else if (token === "]" || token === "}") result += line(--depth) + token;
    else if (token === ",") result += token + line(depth);
    else if (token === ":") result += ": ";
    else if (token.startsWith('"')) result += JSON.stringify(JSON.parse(token));
    else result += token.replace(/\s/g, "");
    if (depth > DEPTH_MAX) return null;
  }
  return result;
}
