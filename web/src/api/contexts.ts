// The contexts of `dunlin portal`. Each has an origin of its own, so a page only ever talks to one cluster.

import { useQuery } from "@tanstack/react-query";
import { api, isProxied, result } from "./client";

const PATH = "/portal/contexts";

interface Contexts {
  current: string;
  names: string[];
}

async function read<T>(url: string): Promise<T> {
  const request = fetch(url).then(async (response) => {
    const body: unknown = await response.json();
    return { data: body as T, error: body, response };
  });
  return result(request);
}

/** Read once. The command of an older release has no such list, and passes the request on. */
const contexts = isProxied ? read<Contexts>(PATH).catch(() => null) : Promise.resolve(null);

// A later command may use this port for another cluster, and then refuses the requests of this page.
api.use({
  async onRequest({ request }) {
    const current = (await contexts)?.current;
    if (current !== undefined) request.headers.set("dunlin-context", encodeURIComponent(current));
  },
});

export const useContexts = (): Contexts | null | undefined =>
  useQuery({ queryKey: ["contexts"], queryFn: () => contexts }).data;

/** Leaves the page only if the other cluster can be reached. */
export async function switchTo(name: string): Promise<void> {
  location.assign((await read<{ url: string }>(`${PATH}?open=${encodeURIComponent(name)}`)).url);
}
