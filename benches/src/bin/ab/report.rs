//! The table of one comparison.

use crate::{CPU, SECONDS, Totals};

/// A smaller difference in CPU time is reported as none.
const DIFFERENCE_MIN: f64 = 0.03;

/// Formats the cost of an operation in the baseline and in this build, from at least one pair of runs.
pub(crate) fn table(case: &str, pairs: &[[Totals; 2]]) -> String {
    let values = |name: &str| -> Vec<[f64; 2]> {
        pairs.iter().filter_map(|[old, new]| Some([*old.get(name)?, *new.get(name)?])).collect()
    };
    let rates: Vec<_> = values(SECONDS).iter().map(|pair| pair.map(f64::recip)).collect();
    let mut text =
        format!("{case:<26} {:>10} {:>10} {:>7}  range\n", "baseline", "this build", "ratio");
    text += &row("operations/s", &rates);
    for name in pairs[0][1].keys().filter(|name| *name != SECONDS) {
        text += &row(&format!("{name}/op"), &values(name));
    }
    text + &verdict(&ratios(&values(CPU)))
}

/// Empty for work that neither build does, or that the baseline does not count.
fn row(label: &str, pairs: &[[f64; 2]]) -> String {
    if pairs.iter().all(|pair| *pair == [0.0; 2]) {
        return String::new();
    }
    let [old, new] = [0, 1].map(|side| median(&sorted(pairs.iter().map(|pair| pair[side]))));
    let (ratios, digits) = (ratios(pairs), if old < 100.0 { 3 } else { 0 });
    let (ratio, low, high) = (median(&ratios), ratios[0], ratios[ratios.len() - 1]);
    format!("{label:<26} {old:>10.digits$} {new:>10.digits$} {ratio:>7.3}  {low:.3}-{high:.3}\n")
}

/// A difference counts if more than three quarters of the pairs agree on its direction.
fn verdict(ratios: &[f64]) -> String {
    let change = median(ratios) - 1.0;
    let agreeing = ratios.iter().filter(|ratio| (**ratio > 1.0) == (change > 0.0)).count();
    if change.abs() < DIFFERENCE_MIN {
        format!("CPU time is the same within {:.0} %.\n", DIFFERENCE_MIN * 100.0)
    } else if agreeing * 4 <= ratios.len() * 3 {
        "The pairs disagree: stop other programs, or add pairs=15 to the case.\n".to_owned()
    } else {
        let direction = if change > 0.0 { "more" } else { "less" };
        format!("This build takes {:.1} % {direction} CPU time.\n", change.abs() * 100.0)
    }
}

fn ratios(pairs: &[[f64; 2]]) -> Vec<f64> {
    sorted(pairs.iter().map(|[old, new]| if old == new { 1.0 } else { new / old }))
}

fn sorted(values: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values
}

fn median(sorted: &[f64]) -> f64 {
    sorted[(sorted.len() - 1) / 2].midpoint(sorted[sorted.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_compares_the_two_runs_of_each_pair() {
        let text = row("work", &[[10.0, 11.0], [20.0, 30.0], [40.0, 40.0]]);
        let cells: Vec<_> = text.split_whitespace().collect();
        assert_eq!(cells, ["work", "20.000", "30.000", "1.100", "1.000-1.500"]);
    }

    #[test]
    fn a_difference_must_be_large_enough_and_consistent() {
        assert!(verdict(&[1.01, 1.02, 1.5]).contains("the same"));
        assert!(verdict(&[0.9, 0.95, 1.1, 1.1, 1.2]).contains("disagree"));
        assert!(verdict(&[0.99, 1.08, 1.1, 1.1, 1.2]).contains("10.0 % more"));
        assert!(verdict(&[0.7, 0.8, 0.9]).contains("20.0 % less"));
    }
}
