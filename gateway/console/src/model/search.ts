// The search syntax of lists.

/** Returns a predicate for lowercase text that contains every word of the query. */
export function matcher(query: string): (text: string) => boolean {
  const words = query.toLowerCase().split(/\s+/);
  return (text) => words.every((word) => text.includes(word));
}
