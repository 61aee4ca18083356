// Browses the files in a backup, and downloads them.

import { useInfiniteQuery } from "@tanstack/react-query";
import { Download, File, FileQuestion, FileSymlink, Folder, FolderOpen, HardDrive } from "lucide-react";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { api, result } from "../api/client";
import { useObject } from "../api/objects";
import type { Schema } from "../api/types";
import { bytes, number } from "../format";
import { Button } from "../ui/Button";
import { DateTime, None } from "../ui/display";
import { download } from "../ui/download";
import { Page } from "../ui/Page";
import { Empty, Failed, Loaded, Skeleton } from "../ui/states";
import { Table, type Columns } from "../ui/Table";
import { perform } from "../ui/Toasts";
import { useParam, useRoute } from "../url";

/** The host looks at each entry in turn, so small pages come sooner. */
const PAGE_SIZE = 200;

const ICONS = { file_system: HardDrive, folder: Folder, file: File, link: FileSymlink, other: FileQuestion };

interface Place {
  backup: string;
  /** The file system, and the names within it. */
  names: string[];
}

const pathOf = ({ names }: Place): string => `/${names.join("/")}`;
const queryOf = (place: Place): string => `?path=${encodeURIComponent(pathOf(place))}`;
const pageOf = (place: Place): string => `/backups/${place.backup}${queryOf(place)}`;

function list(place: Place, limit: number, after = "", signal?: AbortSignal): Promise<Schema["FileListing"]> {
  const params = { path: { name: place.backup }, query: { path: pathOf(place), limit, after } };
  return result(api.GET("/v1/backups/{name}/files", { params, signal }));
}

/** Lists the path first, because a browser does not say why a download was refused. */
function save(place: Place): void {
  const start = (): void => download(`/v1/backups/${place.backup}/files/content${queryOf(place)}`, "");
  perform(list(place, 1).then(start), "The download has started");
}

function columnsOf(place: Place, isFolder: boolean): Columns<Schema["FileEntry"]> {
  const child = (name: string): Place => (isFolder ? { ...place, names: [...place.names, name] } : place);
  return [
    {
      title: "Name",
      look: "text",
      cell: ({ name, kind, detail }) => {
        const Icon = ICONS[kind];
        return (
          <span className="file-name">
            <Icon role="img" aria-label={kind.replace("_", " ")} />
            {kind === "file" || kind === "other" ? <bdi>{name}</bdi> : <Link href={pageOf(child(name))}>{name}</Link>}
            {detail && <span className="muted">{kind === "link" ? `→ ${detail}` : detail}</span>}
          </span>
        );
      },
    },
    { title: "Size", cell: ({ size_bytes }) => (typeof size_bytes === "number" ? bytes(size_bytes) : <None />) },
    place.names.length > 0 && { title: "Modified", cell: ({ modified }) => <DateTime at={modified} /> },
    {
      title: "Download",
      look: "end",
      cell: ({ name, kind }) =>
        kind !== "other" && (
          <Button tone="quiet" icon={Download} label={`Download ${name}`} onClick={() => save(child(name))} />
        ),
    },
  ];
}

function Trail({ backup, names }: Place): ReactNode {
  return (
    <nav className="trail" aria-label="Path">
      {["File systems", ...names].map((name, depth) => (
        <span key={depth}>
          {depth === names.length ? (
            <b>{name}</b>
          ) : (
            <Link href={pageOf({ backup, names: names.slice(0, depth) })}>{name}</Link>
          )}
        </span>
      ))}
    </nav>
  );
}

function Browser({ uid, place }: { uid: string; place: Place }): ReactNode {
  const query = useInfiniteQuery({
    queryKey: ["backup-files", uid, place.names],
    queryFn: ({ pageParam, signal }) => list(place, PAGE_SIZE, pageParam, signal),
    initialPageParam: "",
    getNextPageParam: (page) => page.next_after || undefined,
    // A backup never changes. With `Infinity`, each download would list the folder again, and so boot a second appliance.
    staleTime: "static",
  });
  const entries = query.data?.pages.flatMap((page) => page.entries) ?? [];
  const [isFolder, isRoot] = [!!query.data?.pages[0]?.is_folder, place.names.length === 0];
  return (
    <section className="panel">
      <div className="toolbar">
        <Trail {...place} />
        {query.isPending && isRoot && <span className="muted">Opening the backup can take a minute.</span>}
        {isFolder && !isRoot && (
          <Button icon={Download} onClick={() => save(place)}>
            Download folder as tar
          </Button>
        )}
      </div>
      {query.isPending && <Skeleton />}
      {entries.length > 0 && (
        <Table
          label="Files"
          columns={columnsOf(place, isFolder)}
          rows={entries}
          keyOf={({ name }) => name}
          view={pathOf(place)}
        />
      )}
      {query.isSuccess && entries.length === 0 && (
        <Empty icon={FolderOpen} title={isRoot ? "No readable file systems" : "This folder is empty"}>
          {isRoot && "The disks are blank, or the guest has encrypted them. You can still restore the whole VM."}
        </Empty>
      )}
      {query.error && <Failed error={query.error} retry={() => void query.refetch()} />}
      {query.hasNextPage && (
        <div className="pager">
          The first {number(entries.length)} entries
          <Button disabled={query.isFetching} onClick={() => void query.fetchNextPage()}>
            Show more
          </Button>
        </div>
      )}
    </section>
  );
}

export default function BackupFiles(): ReactNode {
  const [{ name }, [path]] = [useRoute(), useParam("path")];
  return (
    <Loaded query={useObject("Backup", name)}>
      {({ metadata, spec, status }) => (
        <Page
          title={`Files of ${spec.vm_name}`}
          badge={
            <span className="muted">
              as of <DateTime at={status.taken} />
            </span>
          }
        >
          <Browser uid={metadata.uid} place={{ backup: metadata.name, names: path.split("/").filter(Boolean) }} />
        </Page>
      )}
    </Loaded>
  );
}
