// Gives each lesson's frame the height that ../lesson.js reports, so that it needs no scroll bar.

for (const frame of document.querySelectorAll("iframe")) {
  window.addEventListener("message", ({ source, data }) => {
    if (source === frame.contentWindow) frame.style.height = `${Number(data.lessonHeight)}px`;
  });
  // The lesson may have sent its first report before this script ran.
  frame.contentWindow?.postMessage("report", "*");
}
