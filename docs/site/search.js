// The theme searches for everything that begins with one of the reader's words. So "a" in "add a node" would match most pages, and
// "nodes" would miss "node". Leave out such little words, and cut the endings off the others.
{
  const QUERY = 2; // the type of the theme's message to its worker
  const LITTLE = /^(a|an|and|are|can|do|does|how|i|in|is|it|my|of|on|the|to|what|with)$/i;
  const ENDING = /(?<=^[a-z]{4,})(?:(?<=([a-z]))\1(?:ing|ed)|ing|ed|ies|es|s|(?<=r)y)$/i; // "dropping" becomes "drop"
  const post = Worker.prototype.postMessage;
  Worker.prototype.postMessage = function (message) {
    const words = message.type === QUERY ? message.data.split(/\s+|\b-\b/).filter((word) => word && !LITTLE.test(word)) : [];
    post.call(this, words.length ? { ...message, data: words.map((word) => word.replace(ENDING, "")).join(" ") } : message);
  };
}
