// Sphinx ranks a page with any word of the query in a heading above a heading that has the whole
// phrase. This puts that heading first. A scorer must define every weight; these are the defaults.
var Scorer = {
  score: ([, , , , score, , kind]) => (kind === "title" ? score + 10 : score),
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,
};
