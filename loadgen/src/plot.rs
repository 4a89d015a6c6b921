//! Plots as SVG without scripts, for self-contained pages.
//!
//! - Every number in a plot is a mark with the number in its tooltip (`title`), for readers and for
//!   tests.
//! - Plots over the same time have the same left and right edges, so that they can be compared
//!   below each other.
//! - The colors are distinguishable on light and dark pages. Text has the color of the page.

use std::fmt::Write;

const WIDTH: f64 = 860.0;
const HEIGHT: f64 = 290.0;
/// Room for the labels of rows and values at the left.
const LEFT: f64 = 138.0;
const RIGHT: f64 = 24.0;
/// Room for the legend.
const ABOVE: f64 = 34.0;
/// Room for the labels of the horizontal axis, and for its name.
const BELOW: f64 = 44.0;
/// Height of a row in plots that have rows.
const ROW: f64 = 22.0;
/// About the width of a character of a legend.
const CHARACTER: f64 = 6.8;

/// Colors of lines, in turn.
pub const COLORS: [&str; 6] = ["#3b7ddd", "#e0702f", "#2fa36b", "#a25ccb", "#b08a1e", "#d0506a"];

/// The styles that a page needs for these plots.
pub const STYLE: &str = "\
svg{width:100%;height:auto;display:block}svg text{fill:currentColor;font-size:12px}svg .name{fill-opacity:.7}\
.grid{stroke:currentColor;stroke-opacity:.13}.axis{stroke:currentColor;stroke-opacity:.45}.line{fill:none;stroke-width:1.8;stroke-linejoin:round}\
.span{stroke-width:5;stroke-opacity:.3;stroke-linecap:round}.event{fill-opacity:.75}";

/// One axis of a plot, in the units of the drawing: logarithms if the scale is logarithmic.
#[derive(Clone, Debug)]
pub struct Axis {
    /// What it measures.
    pub name: &'static str,
    /// Its lower end.
    pub from: f64,
    /// Its upper end.
    pub to: f64,
    /// Where it is labelled, in order.
    pub ticks: Vec<(f64, String)>,
}

/// A point of a line.
#[derive(Clone, Debug)]
pub struct Point {
    /// Where, in the units of the axes.
    pub x: f64,
    /// Where, in the units of the axes.
    pub y: f64,
    /// The tooltip, if the point is marked.
    pub says: Option<String>,
}

/// A line with a name.
#[derive(Clone, Debug)]
pub struct Line {
    /// Its name in the legend.
    pub name: String,
    /// One of [`COLORS`].
    pub color: &'static str,
    /// In order.
    pub points: Vec<Point>,
}

/// A bar in a row.
#[derive(Clone, Debug)]
pub struct Span {
    /// The name of its row.
    pub row: String,
    /// One of [`COLORS`].
    pub color: &'static str,
    /// Where it begins and ends, in the units of the axis.
    pub ends: (f64, f64),
    /// Its tooltip.
    pub says: String,
}

/// Microseconds on a logarithmic scale.
#[must_use]
pub fn log_us(us: f64) -> f64 {
    us.max(0.1).log10()
}

/// A logarithmic scale around these values, which are logarithms of microseconds.
#[must_use]
pub fn latency_axis(name: &'static str, values: impl Iterator<Item = f64>) -> Axis {
    let (least, most) = values.fold((f64::INFINITY, f64::NEG_INFINITY), |(least, most), value| {
        (least.min(value), most.max(value))
    });
    if least > most {
        return latency_axis(name, [1.0, 3.0].into_iter()); // nothing to show
    }
    // Use 1, 2, and 5 times each power of ten, or only the powers if there are many.
    let steps: &[f64] = if most - least > 3.5 { &[1.0] } else { &[1.0, 2.0, 5.0] };
    let powers = least.floor() as i32..=most.floor() as i32 + 1;
    let all: Vec<(f64, String)> = powers
        .flat_map(|power| steps.iter().map(move |step| (power, *step)))
        .map(|(power, step)| (f64::from(power) + step.log10(), time_label(power, step)))
        .collect();
    // The closest ticks that enclose all values.
    let first = all.iter().rposition(|(at, _)| *at <= least).unwrap_or(0);
    let last = all.iter().position(|(at, _)| *at >= most).unwrap_or(all.len() - 1);
    let last = last.max(first + 1).min(all.len() - 1);
    let ticks = all[first..=last].to_vec();
    Axis { name, from: all[first].0, to: all[last].0, ticks }
}

fn time_label(power: i32, step: f64) -> String {
    let (unit, below) = match power {
        ..3 => ("us", 0),
        3..6 => ("ms", 3),
        _ => ("s", 6),
    };
    let number = step * 10_f64.powi(power - below);
    format!("{} {unit}", (number * 10.0).round() / 10.0)
}

/// From zero to at least `to`, with ticks at 1, 2, or 5 times a power of ten.
#[must_use]
pub fn linear_axis(name: &'static str, to: f64) -> Axis {
    let to = to.max(1.0);
    let power = 10_f64.powf((to / 5.0).log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0].map(|times| (times * power).max(1.0));
    let step = steps.into_iter().find(|step| to / step <= 6.0).unwrap_or(steps[3]);
    let count = (to / step).ceil() as u32;
    let end = f64::from(count) * step;
    let (unit, suffix) = match end {
        1e6.. => (1e6, " M"),
        1e4.. => (1e3, " k"),
        _ => (1.0, ""),
    };
    let label = |at: f64| if at == 0.0 { "0".into() } else { format!("{}{suffix}", at / unit) };
    let ticks = (0..=count).map(|i| f64::from(i) * step).map(|at| (at, label(at)));
    Axis { name, from: 0.0, to: end, ticks: ticks.collect() }
}

/// An axis of the seconds of a run. The first second is from 0 to 1.
#[must_use]
pub fn seconds_axis(seconds: usize) -> Axis {
    let mut axis = linear_axis("seconds", seconds as f64);
    axis.to = seconds.max(1) as f64;
    axis.ticks.retain(|(at, _)| *at <= axis.to);
    axis
}

/// Builds an SVG.
struct Svg {
    text: String,
    height: f64,
}

impl Svg {
    fn new(height: f64, label: &str) -> Self {
        let mut svg = Self { text: String::new(), height };
        svg.add(format_args!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" aria-label=\"{label}\">\n"
        ));
        svg
    }

    fn add(&mut self, line: std::fmt::Arguments<'_>) {
        self.text.write_fmt(line).expect("writing to memory");
    }

    /// Names with their colors, in a row above the plot.
    fn legend<'a>(&mut self, names: impl Iterator<Item = (&'a str, &'a str)>) {
        let mut x = LEFT;
        for (name, color) in names {
            self.add(format_args!(
                "<rect x=\"{x:.1}\" y=\"9\" width=\"14\" height=\"4\" rx=\"2\" fill=\"{color}\" />\
                 <text x=\"{:.1}\" y=\"15\">{name}</text>\n",
                x + 19.0
            ));
            x += 19.0 + CHARACTER * name.chars().count() as f64 + 18.0;
        }
    }

    /// The horizontal axis, with a vertical line at each tick if `grid` is true.
    fn x_axis(&mut self, axis: &Axis, grid: bool) {
        let right = WIDTH - RIGHT;
        let bottom = self.height - BELOW;
        for (value, label) in &axis.ticks {
            let at = place(axis, *value);
            if grid {
                self.add(format_args!(
                    "<line class=\"grid\" x1=\"{at:.2}\" y1=\"{ABOVE}\" x2=\"{at:.2}\" y2=\"{bottom}\" />"
                ));
            }
            self.add(format_args!(
                "<text class=\"x\" x=\"{at:.2}\" y=\"{}\" text-anchor=\"middle\">{label}</text>\n",
                bottom + 19.0
            ));
        }
        self.add(format_args!(
            "<line class=\"axis\" x1=\"{LEFT}\" y1=\"{bottom}\" x2=\"{right}\" y2=\"{bottom}\" />\
             <text class=\"name\" x=\"{}\" y=\"{}\" text-anchor=\"middle\">{}</text>\n",
            (LEFT + right) / 2.0,
            self.height - 6.0,
            axis.name
        ));
    }

    fn row_label(&mut self, label: &str, y: f64) {
        self.add(format_args!(
            "<text class=\"row\" x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{label}</text>\n",
            LEFT - 12.0,
            y + 4.0
        ));
    }

    fn mark(&mut self, x: f64, y: f64, color: &str, says: &str) {
        self.add(format_args!(
            "<circle cx=\"{x:.2}\" cy=\"{y:.2}\" r=\"3\" fill=\"{color}\"><title>{says}</title></circle>\n"
        ));
    }

    fn end(mut self) -> String {
        self.text.push_str("</svg>\n");
        self.text
    }
}

/// The horizontal position of a value.
fn place(axis: &Axis, value: f64) -> f64 {
    LEFT + (value - axis.from) / (axis.to - axis.from) * (WIDTH - LEFT - RIGHT)
}

/// Lines over two axes.
#[must_use]
pub fn lines(x: &Axis, y: &Axis, lines: &[Line]) -> String {
    let mut svg = Svg::new(HEIGHT, &format!("{} by {}", y.name, x.name));
    let right = WIDTH - RIGHT;
    let bottom = HEIGHT - BELOW;
    let at_y = |value: f64| bottom - (value - y.from) / (y.to - y.from) * (bottom - ABOVE);
    let drawn = || lines.iter().filter(|line| !line.points.is_empty());
    svg.legend(drawn().map(|line| (line.name.as_str(), line.color)));
    for (value, label) in &y.ticks {
        let at = at_y(*value);
        svg.add(format_args!(
            "<line class=\"grid\" x1=\"{LEFT}\" y1=\"{at:.2}\" x2=\"{right}\" y2=\"{at:.2}\" />\
             <text class=\"y\" x=\"{}\" y=\"{at:.2}\" dy=\"4\" text-anchor=\"end\">{label}</text>\n",
            LEFT - 12.0
        ));
    }
    let middle = (ABOVE + bottom) / 2.0;
    svg.add(format_args!(
        "<text class=\"name\" transform=\"translate(14 {middle}) rotate(-90)\" text-anchor=\"middle\">{}</text>\n",
        y.name
    ));
    svg.x_axis(x, false);
    for Line { name, color, points } in drawn() {
        svg.add(format_args!(
            "<g data-line=\"{name}\"><polyline class=\"line\" stroke=\"{color}\" points=\""
        ));
        for point in points {
            svg.add(format_args!("{:.2},{:.2} ", place(x, point.x), at_y(point.y)));
        }
        svg.add(format_args!("\" />\n"));
        for point in points {
            if let Some(says) = &point.says {
                svg.mark(place(x, point.x), at_y(point.y), color, says);
            }
        }
        svg.add(format_args!("</g>\n"));
    }
    svg.end()
}

/// Bars in rows. The rows are in the order in which they first appear.
#[must_use]
pub fn spans(x: &Axis, spans: &[Span]) -> String {
    let mut rows: Vec<&str> = Vec::new();
    for span in spans {
        if !rows.contains(&span.row.as_str()) {
            rows.push(&span.row);
        }
    }
    let mut svg =
        Svg::new(ABOVE + BELOW + ROW * rows.len() as f64, &format!("events by {}", x.name));
    svg.x_axis(x, true);
    for (i, row) in rows.iter().enumerate() {
        let y = ABOVE + ROW * (i as f64 + 0.5);
        svg.row_label(row, y);
        for span in spans.iter().filter(|span| span.row == *row) {
            let from = place(x, span.ends.0);
            let to = place(x, span.ends.1);
            svg.add(format_args!(
                "<rect class=\"event\" x=\"{:.2}\" y=\"{:.1}\" width=\"{:.2}\" height=\"12\" rx=\"2\" fill=\"{}\"><title>{}</title></rect>\n",
                from + 0.5,
                y - 6.0,
                (to - from - 1.0).max(1.0),
                span.color,
                span.says
            ));
        }
    }
    svg.end()
}

/// Rows with a mark for each of several values, joined by a bar. The `y` of a point is the number
/// of its row.
#[must_use]
pub fn rows(x: &Axis, names: &[&str], figures: &[Line]) -> String {
    let height = ABOVE + BELOW + ROW * names.len() as f64;
    let mut svg = Svg::new(height, &format!("{} by row", x.name));
    svg.legend(figures.iter().map(|figure| (figure.name.as_str(), figure.color)));
    svg.x_axis(x, true);
    let at_y = |row: f64| ABOVE + ROW * (row + 0.5);
    for (i, name) in names.iter().enumerate() {
        let y = at_y(i as f64);
        svg.row_label(name, y);
        let in_row = || figures.iter().flat_map(|f| &f.points).filter(|p| p.y == i as f64);
        let from = in_row().map(|point| point.x).fold(x.to, f64::min);
        let to = in_row().map(|point| point.x).fold(x.from, f64::max);
        svg.add(format_args!(
            "<line class=\"span\" stroke=\"currentColor\" x1=\"{:.2}\" y1=\"{y:.1}\" x2=\"{:.2}\" y2=\"{y:.1}\" />\n",
            place(x, from),
            place(x, to)
        ));
    }
    for figure in figures {
        for point in &figure.points {
            let says = point.says.as_deref().unwrap_or_default();
            svg.mark(place(x, point.x), at_y(point.y), figure.color, says);
        }
    }
    svg.end()
}

/// Escapes text for HTML.
#[must_use]
pub fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(axis: &Axis) -> Vec<&str> {
        axis.ticks.iter().map(|(_, label)| label.as_str()).collect()
    }

    #[test]
    fn latency_axes_have_all_values_between_round_ticks() {
        let axis = |us: &[f64]| latency_axis("latency", us.iter().map(|us| log_us(*us)));
        assert_eq!(labels(&axis(&[130.0, 900.0])), ["100 us", "200 us", "500 us", "1 ms"]);
        assert_eq!(labels(&axis(&[1.0])), ["1 us", "2 us"]);
        assert_eq!(
            labels(&axis(&[50.0, 9e5])),
            ["10 us", "100 us", "1 ms", "10 ms", "100 ms", "1 s"]
        );
        assert_eq!(labels(&axis(&[0.0, 0.3])), ["0.1 us", "0.2 us", "0.5 us"]);
        assert!(!labels(&axis(&[])).is_empty());
    }

    #[test]
    fn linear_axes_begin_at_zero_and_have_few_ticks() {
        assert_eq!(
            labels(&linear_axis("ops", 81_000.0)),
            ["0", "20 k", "40 k", "60 k", "80 k", "100 k"]
        );
        assert_eq!(labels(&linear_axis("ops", 0.0)), ["0", "1"]);
        assert_eq!(labels(&seconds_axis(3)), ["0", "1", "2", "3"]);
        assert_eq!(seconds_axis(11).to, 11.0, "no empty second at the end");
    }
}
