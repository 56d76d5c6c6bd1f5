// Renders values and diffs as lines of text.

const TOKEN = /"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g;

// Pretty-print JSON as lines, or return null if it is invalid. The last result is cached.
let newest = {};
function jsonLines(text) {
  if (newest.text !== text) newest = { text, lines: readJson(text) };
  return newest.lines;
}

// Works on tokens, because JSON.parse would round long numbers and drop duplicate names.
function readJson(text) {
  if (!/^\s*[{[]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  const words = text.match(TOKEN);
  const lines = [];
  let line = [];
  let level = 0;
  const turn = () => {
    lines.push(line);
    line = [["", "  ".repeat(Math.min(level, 40))]];
  };
  words.forEach((word, at) => {
    if (word === "{" || word === "[") {
      line.push(["p", word]);
      level += 1;
      if (!"}]".includes(words[at + 1])) turn();
    } else if (word === "}" || word === "]") {
      level -= 1;
      if (!"{[".includes(words[at - 1])) turn();
      line.push(["p", word]);
    } else if (word === ",") {
      line.push(["p", word]);
      turn();
    } else if (word === ":") line.push(["p", ": "]);
    else line.push([words[at + 1] === ":" ? "k" : "v", word]);
  });
  lines.push(line);
  return lines;
}

const joined = (line) => line.map(([, text]) => text).join("");
export const plainLines = (text) => text.split("\n").map((line) => [["", line]]);

export const isJson = (text) => jsonLines(text) !== null;

export const linesOf = (text) => jsonLines(text) ?? plainLines(text);
export const textLines = (text) => linesOf(text).map(joined);

const STEPS_MAX = 2_000_000;

// A minimal diff of two lists of lines: [kind, line] with kind "-", "+" or " ".
export function compareLines(old, now) {
  let head = 0;
  while (head < old.length && head < now.length && old[head] === now[head]) head += 1;
  let tail = 0;
  const limit = Math.min(old.length, now.length) - head;
  while (tail < limit && old[old.length - 1 - tail] === now[now.length - 1 - tail])
    tail += 1;
  const a = old.slice(head, old.length - tail);
  const b = now.slice(head, now.length - tail);
  const same = (lines) => lines.map((line) => [" ", line]);
  const middle = [];
  if (a.length * b.length > STEPS_MAX) {
    middle.push(...a.map((line) => ["-", line]), ...b.map((line) => ["+", line]));
  } else {
    // Longest common subsequence, from the end.
    const width = b.length + 1;
    const length = new Uint32Array((a.length + 1) * width);
    for (let i = a.length - 1; i >= 0; i -= 1)
      for (let j = b.length - 1; j >= 0; j -= 1)
        length[i * width + j] =
          a[i] === b[j]
            ? length[(i + 1) * width + j + 1] + 1
            : Math.max(length[(i + 1) * width + j], length[i * width + j + 1]);
    let i = 0;
    let j = 0;
    while (i < a.length || j < b.length) {
      if (i < a.length && j < b.length && a[i] === b[j]) {
        middle.push([" ", a[i]]);
        i += 1;
        j += 1;
      } else if (
        j === b.length ||
        (i < a.length && length[(i + 1) * width + j] >= length[i * width + j + 1])
      ) {
        middle.push(["-", a[i]]);
        i += 1;
      } else {
        middle.push(["+", b[j]]);
        j += 1;
      }
    }
  }
  return [
    ...same(old.slice(0, head)),
    ...middle,
    ...same(now.slice(now.length - tail)),
  ];
}
