import { flag } from "$lib/cli/mod.ts";

export const FOLDER_FLAGS = {
  folder: flag.string("the folder of the cluster, or its topf.yaml", {
    shownFallback: "$TOPFCONFIG, or the current directory",
  }),
};

/** The flags of the commands that render the templates of a folder. */
export const RENDER_FLAGS = {
  ...FOLDER_FLAGS,
  allowEnv: flag.list("the environment variables that templates may read"),
};

export const FILTER_FLAGS = {
  nodesFilter: flag.string("only the nodes whose host matches this regular expression"),
};
