// Loaded before the page is drawn, so that the chosen theme applies without a flash.
try {
  const theme = localStorage.getItem("theme");
  if (theme) document.documentElement.dataset.theme = theme;
} catch {
  // Storage is disabled; the system's theme applies.
}
