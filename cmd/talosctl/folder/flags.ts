import { flag } from "$lib/cli/mod.ts";

export const FOLDER_FLAGS = {
  folder: flag.string("the folder of the cluster, or its topf.yaml", {
    shownFallback: "$TOPFCONFIG, or the current directory",
  }),
};

export const FILTER_FLAGS = {
  nodesFilter: flag.string("only the nodes whose host matches this regular expression"),
};
