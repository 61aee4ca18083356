// What is around every page: the sidebar, the top bar, and the notice about a lost connection.

import { BookOpen, ChevronRight, CloudOff, LoaderCircle, MenuIcon, Search, X } from "lucide-react";
import { useEffect, useState, type ReactNode } from "react";
import { Link, useLocation, useSearch } from "wouter";
import { ANYWHERE, currentProject, useCan, useProjects } from "../api/account";
import { isDisconnected } from "../api/live";
import { useList, useObject } from "../api/objects";
import { count } from "../format";
import { useStore } from "../store";
import { Button } from "../ui/Button";
import { openDialog } from "../ui/Dialog";
import { Picker } from "../ui/Page";
import { manualUrl } from "../url";
import { AccountMenu } from "./AccountMenu";
import { ClusterPicker } from "./ClusterPicker";
import { Logo } from "./Logo";
import { Palette } from "./Palette";
import { useSections, type Section } from "./sections";
import { Uploads } from "./Uploads";

const openPalette = (): void => openDialog(<Palette />);

function onShortcut(event: KeyboardEvent): void {
  if (event.key !== "k" || !(event.ctrlKey || event.metaKey) || document.querySelector("dialog[open]")) return;
  event.preventDefault();
  openPalette();
}

export function Shell({ children }: { children: ReactNode }): ReactNode {
  const [[path], sections] = [useLocation(), useSections()];
  const [drawerAt, setDrawerAt] = useState<string>();
  const [, first = "", second = ""] = path.split("/");
  const section = sections.find((one) => [one.path, ...(one.also ?? [])].includes(`/${first}`));
  const isDrawerOpen = drawerAt === path;
  useEffect(() => {
    addEventListener("keydown", onShortcut);
    return () => removeEventListener("keydown", onShortcut);
  }, []);
  useEffect(() => void scrollTo(0, 0), [first, second]);
  return (
    <div className="shell">
      <Sidebar {...{ sections, section, isDrawerOpen }} onClose={() => setDrawerAt(undefined)} />
      <header className="topbar">
        <span className="narrow-only">
          <Button
            tone="quiet"
            icon={MenuIcon}
            label="Open the menu"
            aria-expanded={isDrawerOpen}
            onClick={() => setDrawerAt(path)}
          />
        </span>
        <nav className="breadcrumbs" aria-label="Breadcrumbs">
          {section && <Link href={section.path}>{section.label}</Link>}
          {["vms", "hosts", "pools", "backups", "recovery"].includes(first) && second && (
            <>
              <ChevronRight />
              <span>{second}</span>
            </>
          )}
        </nav>
        <RunningTasks />
        <button
          type="button"
          className="palette-button"
          aria-label="Search"
          aria-keyshortcuts="Control+K"
          onClick={openPalette}
        >
          <Search />
          <span>Search</span>
          <kbd data-keys="Ctrl K" />
        </button>
        <a
          className="button quiet icon-only"
          href={manualUrl(section?.manual ?? "index")}
          target="_blank"
          aria-label="Manual"
          title="Manual"
        >
          <BookOpen />
        </a>
        <AccountMenu />
      </header>
      <main id="content" tabIndex={-1}>
        <Offline />
        <Uploads />
        {children}
      </main>
    </div>
  );
}

function Sidebar({
  sections,
  section,
  isDrawerOpen,
  onClose,
}: {
  sections: Section[];
  section?: Section;
  isDrawerOpen: boolean;
  onClose: () => void;
}): ReactNode {
  const cluster = useObject("Cluster", "", useCan()("read", "Cluster")).data;
  return (
    <nav
      className={`sidebar ${isDrawerOpen ? "open" : ""}`}
      aria-label="Main"
      onKeyDown={({ key }) => key === "Escape" && onClose()}
    >
      <a className="skip" href="#content">
        Skip to the page
      </a>
      <div className="brand">
        <Logo />
        <div>
          <b>Dunlin</b>
          {cluster?.metadata.name !== "dunlin" && <small>{cluster?.metadata.name}</small>}
        </div>
        <span className="narrow-only">
          <Button tone="quiet" icon={X} label="Close the menu" onClick={onClose} />
        </span>
      </div>
      <ClusterPicker />
      <ProjectPicker />
      {sections.map(({ path, label, icon: Icon }) => (
        <Link key={path} href={path} aria-current={path === section?.path ? "page" : undefined} onClick={onClose}>
          <Icon />
          {label}
        </Link>
      ))}
      <a className="fine-print" href="/licenses.txt">
        Licenses
      </a>
    </nav>
  );
}

/** The project stays when the user goes to another page, and is in the URL so that a link shows the same. */
function ProjectPicker(): ReactNode {
  const [[path, navigate], search] = [useLocation(), useSearch()];
  const [chosen, projects] = [useStore(currentProject), useProjects("read", "Vm")];
  const choose = (project: string): void => {
    const params = new URLSearchParams(location.search);
    if (project) params.set("project", project);
    else params.delete("project");
    currentProject.set(project);
    navigate(params.size > 0 ? `${path}?${params.toString()}` : path, { replace: true });
  };
  const named = new URLSearchParams(search).get("project");
  const wanted = useCan()("read", "Vm", named ?? chosen) ? (named ?? chosen) : "";
  useEffect(() => {
    if (wanted !== chosen || wanted !== (named ?? "")) choose(wanted);
  });
  if (projects.length < 2 && !chosen) return null;
  return (
    <Picker label="Project" options={[["", "All projects"], ...projects.toSorted()]} value={chosen} onChange={choose} />
  );
}

function RunningTasks(): ReactNode {
  const total = useList("Task", { phase: "Queued,Running", limit: 1, totals: true }, useCan()("read", "Task", ANYWHERE))
    .data?.total;
  return (
    !!total && (
      <Link className="running" href="/activity">
        <LoaderCircle className="spin" />
        {count(total, "task")}
      </Link>
    )
  );
}

export function Offline(): ReactNode {
  return (
    <div role="status" className="offline">
      {useStore(isDisconnected) && (
        <p>
          <CloudOff />
          The connection to the controller is lost, so this page may be out of date. Reconnecting…
        </p>
      )}
    </div>
  );
}
