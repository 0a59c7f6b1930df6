// The library registers all its operators when it is loaded, which would delay the start of each
// program. Unlike import(), require() can do that at the first use and still be synchronous.
module.exports = () => require("@marcbachmann/cel-js/evaluator");
