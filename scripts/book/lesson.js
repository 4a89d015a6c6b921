// Runs in a lesson's frame, and reports its height to theme/frames.js. The chapter cannot measure
// the frame's content, because a browser gives each local file its own origin.

const reportHeight = () => parent.postMessage({ lessonHeight: document.documentElement.offsetHeight + 1 }, "*");

new ResizeObserver(reportHeight).observe(document.documentElement);
window.addEventListener("message", reportHeight);
// A browser delays the observer while the frame is out of view.
window.addEventListener("load", reportHeight);
