// Ranks the results of a filter, so that "3041" comes before "host-30412".

/** The words of a filter's text, in lower case. */
export const wordsOf = (text) => text.toLowerCase().split(/\s+/).filter(Boolean);

/**
 * How closely `fields` match `words`: 0 unless every word occurs in one of them, in any case. A word
 * counts most if it is a whole field, and least if it is only a part of a longer word or number.
 */
export function closeness(words, fields) {
  const texts = fields.filter(Boolean).map((it) => it.toLowerCase());
  let sum = 1;
  for (const word of words) {
    const best = Math.max(0, ...texts.map((text) => grade(word, text)));
    if (!best) return 0;
    sum += best;
  }
  return sum;
}

const isInWord = (character = "") => /[\p{L}\p{N}]/u.test(character);

function grade(word, text) {
  if (text === word) return 3;
  let found = 0;
  for (let at = text.indexOf(word); at >= 0; at = text.indexOf(word, at + 1)) {
    if (!isInWord(text[at - 1]) && !isInWord(text[at + word.length])) return 2;
    found = 1;
  }
  return found;
}

/** The items whose `score` is not 0, highest first. Equal ones keep their order. */
export function ranked(items, score) {
  const scored = items.map((item) => [item, score(item)]).filter(([, points]) => points);
  return scored.sort((a, b) => b[1] - a[1]).map(([item]) => item);
}
