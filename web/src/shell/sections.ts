import {
  Activity,
  BellRing,
  CalendarClock,
  Database,
  Disc3,
  HeartPulse,
  Import,
  LayoutDashboard,
  LifeBuoy,
  Monitor,
  Network,
  Server,
  Settings,
  ShieldCheck,
  TrendingUp,
  type LucideIcon,
} from "lucide-react";
import { ANYWHERE, useCan } from "../api/account";

export interface Section {
  path: string;
  label: string;
  icon: LucideIcon;
  /** Its page of the manual. */
  manual: string;
  /** The beginnings of other paths that belong to it. */
  also?: string[];
}

/** The parts of the portal that have something for this user. */
export function useSections(): Section[] {
  const can = useCan();
  const sections: (Section | false)[] = [
    { path: "/", label: "Overview", icon: LayoutDashboard, manual: "portal" },
    can("read", "Vm", ANYWHERE) && {
      path: "/vms",
      label: "VMs",
      icon: Monitor,
      manual: "vms",
      also: ["/create", "/import", "/adopt", "/rules"],
    },
    can("read", "Host") && { path: "/hosts", label: "Hosts", icon: Server, manual: "hosts" },
    can("read", "Host") && {
      path: "/availability",
      label: "High availability",
      icon: HeartPulse,
      manual: "high-availability",
    },
    can("read", "RecoveryPlan") && {
      path: "/recovery",
      label: "Recovery plans",
      icon: LifeBuoy,
      manual: "second-site",
    },
    can("read", "Source") && { path: "/sources", label: "Sources", icon: Import, manual: "sources" },
    can("read", "Volume", ANYWHERE) && {
      path: "/storage",
      label: "Storage",
      icon: Database,
      manual: "storage",
      also: ["/pools", "/backups"],
    },
    (can("read", "Network", ANYWHERE) || can("read", "SecurityGroup", ANYWHERE)) && {
      path: "/networking",
      label: "Networks",
      icon: Network,
      manual: "networks",
      also: ["/networks"],
    },
    can("read", "Image", ANYWHERE) && { path: "/images", label: "Images", icon: Disc3, manual: "images-and-templates" },
    can("read", "TimedAction", ANYWHERE) && {
      path: "/timed-actions",
      label: "Timed actions",
      icon: CalendarClock,
      manual: "timed-actions",
    },
    can("read", "Alarm", ANYWHERE) && { path: "/alarms", label: "Alarms", icon: BellRing, manual: "monitoring" },
    can("read", "Vm", ANYWHERE) && {
      path: "/planning",
      label: "Planning",
      icon: TrendingUp,
      manual: "capacity-planning",
    },
    can("read", "Event", ANYWHERE) && { path: "/activity", label: "Activity", icon: Activity, manual: "monitoring" },
    { path: "/access", label: "Access", icon: ShieldCheck, manual: "rights" },
    can("read", "Cluster") && { path: "/settings", label: "Settings", icon: Settings, manual: "controllers" },
  ];
  return sections.filter((section) => !!section);
}
