import type { ReactNode } from "react";
import { messageOf } from "../api/client";
import { switchTo, useContexts } from "../api/contexts";
import { Picker } from "../ui/Page";
import { notify } from "../ui/Toasts";

/** Only behind `dunlin portal`. It always shows the cluster of this page, also while another one is being opened. */
export function ClusterPicker(): ReactNode {
  const { current = "", names = [] } = useContexts() ?? {};
  const choose = (name: string): void => void switchTo(name).catch((error: unknown) => notify(messageOf(error), true));
  return names.length > 1 && <Picker label="Cluster" options={names} value={current} onChange={choose} />;
}
