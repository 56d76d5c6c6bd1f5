// Ranks the manual's search results. The weights are Sphinx's defaults.
var Scorer = {
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,

  score([docname, title, anchor, description, score, filename, kind]) {
    // Design documents are for contributors, so they follow all of the user manual.
    if (docname.startsWith("design/")) return score - 1000;
    const query = new URLSearchParams(window.location.search).get("q");
    // Sphinx splits an option's name at its hyphens, and so never sees an exact match.
    const isOption = kind === "object" && query.includes("-");
    if (isOption && title === query.trim().replace(/^--/, "")) return 100;
    // An error message comes first if the query quotes it. Fewer words name a topic.
    if (anchor.startsWith("#message-")) {
      const words = query.trim().toLowerCase().split(/\s+/);
      return words.length >= 3 && title.toLowerCase().includes(words.join(" ")) ? 100 : 0;
    }
    // Sphinx gives a glossary entry up to 100. List it right after the guides whose
    // headings contain the term.
    if (kind === "index") return Math.min(score, Scorer.title - 1);
    // Sphinx does not distinguish a page's title from its section headings.
    const inTitle = !anchor && title.toLowerCase().includes(query.trim().toLowerCase());
    if (inTitle) return score + Scorer.title;
    // Pages that contain all words of a query often tie. Prefer those with some in their title.
    const queryWords = query.toLowerCase().split(/\W+/).filter(Boolean);
    const titleWords = anchor ? [] : title.toLowerCase().split(/\W+/);
    return score + queryWords.filter((word) => titleWords.includes(word)).length;
  },
};
