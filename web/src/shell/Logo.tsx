import type { ReactNode } from "react";

/** The drawing of the favicon, in the colours of the theme. */
export function Logo(): ReactNode {
  return (
    <svg className="logo" viewBox="0 0 32 32" aria-hidden>
      <rect width="32" height="32" rx="8" fill="var(--accent)" />
      <path
        d="M4 15c4 .4 7-1.6 11.5-2.4C16 9.6 17.5 8 19.7 8c1.8 0 3 1.2 3.3 2.7 2.3.7 4.2 1.9 5.5 3.7-1.6-1.2-3.5-1.8-5.7-2C23.4 18 20.5 21 15.5 21 11 21 8 18 4 15Z"
        fill="var(--on-accent)"
      />
      <path d="M14.5 20.5 13.5 26M17.5 20.5l1 5.5" stroke="var(--on-accent)" strokeWidth="1.3" strokeLinecap="round" />
    </svg>
  );
}
