// Lists and labels in one line of text. What would be ambiguous there is written as a JSON string, in double quotes.

const QUOTED = String.raw`"(?:[^"\\]|\\.)*"`;

/** Text that is read back unchanged without quotes, apart from separators. */
const isPlain = (text: string): boolean => text === text.trim() && !/["\p{Cc}]/u.test(text);

const quote = (text: string, separators: RegExp): string =>
  isPlain(text) && !separators.test(text) ? text : JSON.stringify(text);

function unquote(word: string): string {
  if (!word.includes('"')) return word;
  try {
    return JSON.parse(word) as string;
  } catch {
    throw new SyntaxError(`put all of ${word} in double quotes, and write " and \\ in it as \\" and \\\\`);
  }
}

/** Splits at these characters, except in quotes. */
function split(text: string, separators: string): string[] {
  const words = [""];
  for (const [token] of text.matchAll(new RegExp(`${QUOTED}|[^]`, "g"))) {
    if (separators.includes(token)) words.push("");
    else words[words.length - 1] += token;
  }
  return words.map((word) => word.trim());
}

/** For names that may contain anything, such as the groups of an identity provider. */
export const namesText = (names: string[] = []): string => names.map((name) => quote(name, /,/)).join(", ");

export const parseNames = (text: string): string[] => split(text, ",").filter(Boolean).map(unquote);

export const labelsText = (labels: Record<string, string | number> = {}): string =>
  Object.entries(labels)
    .map((pair) => pair.map((word) => quote(String(word), /[,;=]/)).join("="))
    .join(", ");

export function parseLabels(text: string): Record<string, string> {
  const labels = new Map<string, string>();
  for (const pair of split(text, ",;").filter(Boolean)) {
    const [key, value, ...excess] = split(pair, "=").map(unquote);
    if (!key || value === undefined || excess.length > 0)
      throw new SyntaxError(
        `write “${pair}” as key=value. Commas separate labels; put a value that contains , ; or = in double quotes`,
      );
    if (labels.has(key)) throw new SyntaxError(`the label “${key}” is there twice`);
    labels.set(key, value);
  }
  return Object.fromEntries(labels);
}
