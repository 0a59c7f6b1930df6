import { flag } from "$lib/cli/mod.ts";

export const FOLDER_FLAGS = {
  folder: flag.string("the folder of the cluster, or its topf.yaml", {
    shownFallback: "$TOPFCONFIG, or the current directory",
  }),
};

export const TEMPLATE_FLAGS = {
  allowEnv: flag.list("the environment variables that templates may read"),
};

/** The flags of the commands that work on a folder and render its templates. */
export const RENDER_FLAGS = { ...FOLDER_FLAGS, ...TEMPLATE_FLAGS };

export const FILTER_FLAGS = {
  nodesFilter: flag.string("only the nodes whose host matches this regular expression"),
};
