// Orders the results of mdBook's search. Its own scores prefer a section that repeats a word, so a
// specification would precede the manual's page of that name.

/**
 * @typedef {{ ref: string }} Hit
 * @typedef {(query: string, options: object) => Hit[]} Search
 * @typedef {{ elasticlunr: { Index: { prototype: { search: Search } } }, search: { doc_urls: string[] } }} MdBook
 */

{
  const mdBook = /** @type {Window & typeof globalThis & MdBook} */ (window);
  const index = mdBook.elasticlunr.Index.prototype;
  const searchByScore = index.search;

  /** @param {number} section */
  const pageOf = (section) => mdBook.search.doc_urls[section]?.split("#")[0] ?? "";

  /** @param {string} page */
  const isManual = (page) => /^docs\/[^/]+$/.test(page);

  index.search = function (query, options) {
    /** @param {string} field */
    const matchesIn = (field) => {
      const hits = searchByScore.call(this, query, { ...options, fields: { [field]: { boost: 1 } } });
      return new Set(hits.map((hit) => hit.ref));
    };
    const inHeading = matchesIn("title");
    // The breadcrumbs are the page's title and the section's heading.
    const inBreadcrumbs = matchesIn("breadcrumbs");

    /** @param {Hit} hit */
    const matchRank = ({ ref }) => {
      if (inHeading.has(ref)) return 0;
      if (inBreadcrumbs.has(ref)) return 1;
      return 2;
    };
    /** @param {Hit} hit */
    const ranks = (hit) => {
      const section = Number(hit.ref);
      const isPageTitle = inHeading.has(hit.ref) && pageOf(section) !== pageOf(section - 1);
      return { hit, match: matchRank(hit), part: isManual(pageOf(section)) ? 0 : 1, title: isPageTitle ? 0 : 1 };
    };

    // The sort is stable, so the scores decide between equal ranks.
    const ranked = searchByScore.call(this, query, options).map(ranks);
    ranked.sort((a, b) => a.match - b.match || a.part - b.part || a.title - b.title);
    return ranked.map(({ hit }) => hit);
  };
}
