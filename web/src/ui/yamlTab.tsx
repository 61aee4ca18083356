import { lazy, Suspense } from "react";
import type { AnyObject } from "../api/types";
import type { Tab } from "./Page";
import { Skeleton } from "./states";

const Yaml = lazy(() => import("./Yaml"));

export function yamlTab(object: AnyObject, mayEdit: boolean): Tab {
  return {
    id: "yaml",
    label: "YAML",
    content: (
      <Suspense fallback={<Skeleton />}>
        <Yaml object={object} mayEdit={mayEdit} />
      </Suspense>
    ),
  };
}
