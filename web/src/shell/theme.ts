import { remembered, Store } from "../store";

/** `light`, `dark`, or empty for that of the system. */
export const chosenTheme = remembered("theme");

/** The one in effect, for what draws on a canvas. */
export const theme = new Store("");

const prefersDark = matchMedia("(prefers-color-scheme: dark)");

function apply(): void {
  const scheme = chosenTheme.get() || (prefersDark.matches ? "dark" : "light");
  document.documentElement.style.colorScheme = scheme;
  theme.set(scheme);
}

chosenTheme.subscribe(apply);
prefersDark.addEventListener("change", apply);
apply();
