// The history of the load of a VM, a host or a pool.

import { ChartLine } from "lucide-react";
import { lazy, Suspense, type ReactNode } from "react";
import { useHistory, type Measured } from "../api/load";
import type { Load } from "../api/types";
import { bytes, mib, number } from "../format";
import { useParam } from "../url";
import type { ChartProps } from "./Chart";
import { Panel, Segments } from "./Page";
import { dataOf } from "./series";
import { Empty, Loaded, Skeleton } from "./states";

const Chart = lazy(() => import("./Chart"));

const SPANS_S: Record<string, number> = {
  Hour: 3_600,
  Day: 86_400,
  Week: 7 * 86_400,
  Month: 30 * 86_400,
  Year: 365 * 86_400,
};

type Graph = Pick<ChartProps, "title" | "format" | "floor" | "isBinary"> & { fields: Record<string, keyof Load> };

const RATE = { format: (value: number) => `${bytes(value)}/s`, floor: 2 ** 16, isBinary: true };
const CPU: Graph = {
  title: "CPU",
  fields: { Busy: "cpu_milli" },
  format: (milli) => `${number(Math.round(milli / 100) / 10)} CPU`,
  floor: 1000,
  isBinary: false,
};
const MEMORY: Graph = { title: "Memory", fields: { Used: "mem_mib" }, format: mib, floor: 64, isBinary: true };
const SPACE: Graph = { ...MEMORY, title: "Space", fields: { Used: "space_mib" } };
const DISK: Graph = { ...RATE, title: "Disk", fields: { Read: "disk_read_bytes_s", Written: "disk_write_bytes_s" } };
const NETWORK: Graph = { ...RATE, title: "Network", fields: { In: "net_in_bytes_s", Out: "net_out_bytes_s" } };
const PRESSURE: Graph = {
  title: "Pressure",
  fields: { CPU: "cpu_pressure_permille", Memory: "memory_pressure_permille", "I/O": "io_pressure_permille" },
  format: (permille) => `${number(Math.round(permille) / 10)} %`,
  floor: 100,
  isBinary: false,
};

export function LoadGraphs({ of, name }: { of: Measured; name: string }): ReactNode {
  const [span, setSpan] = useParam("span", "Hour");
  const spanS = SPANS_S[span] ?? 3_600;
  const graphs = of === "pools" ? [SPACE, DISK] : [CPU, MEMORY, DISK, NETWORK, PRESSURE];
  return (
    <Panel
      title="Load"
      actions={<Segments label="Period" options={Object.keys(SPANS_S)} value={span} onChange={setSpan} />}
    >
      <Loaded query={useHistory(of, name, spanS)}>
        {(history) =>
          history.points.length === 0 ? (
            <Empty icon={ChartLine} title="No data for this period" />
          ) : (
            <Suspense fallback={<Skeleton />}>
              <div className="charts">
                {graphs.map(({ fields, ...graph }) => (
                  <Chart
                    key={graph.title}
                    {...graph}
                    spanS={spanS}
                    series={Object.keys(fields)}
                    data={dataOf(history, Object.values(fields))}
                  />
                ))}
              </div>
            </Suspense>
          )
        }
      </Loaded>
    </Panel>
  );
}
