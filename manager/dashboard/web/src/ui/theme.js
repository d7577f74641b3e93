// The colour scheme follows the system's, unless the user has chosen the other one.

import { redraw } from "../redraw.js";

const KEY = "shoal.theme";
const prefersDark = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = () => (prefersDark.matches ? "dark" : "light");

export const theme = () => localStorage.getItem(KEY) ?? systemTheme();

export function toggleTheme() {
  const next = theme() === "dark" ? "light" : "dark";
  if (next === systemTheme()) localStorage.removeItem(KEY);
  else localStorage.setItem(KEY, next);
  apply();
}

function apply() {
  document.documentElement.style.colorScheme = theme();
  redraw();
}

prefersDark.addEventListener("change", apply);
apply();
