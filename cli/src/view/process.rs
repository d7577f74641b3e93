//! Renders the processes of a container as a table.
//!
//! The columns are those of `ps` on the node.

use crate::output::{layout, one_line};
use shoal_api::v1::ContainerTopResponse;

pub(crate) fn table(table: &ContainerTopResponse) -> String {
    let rows = table.processes.iter().map(|process| &process.columns);
    let lines = [&table.titles].into_iter().chain(rows).map(|cells| {
        let cells: Vec<String> = cells.iter().map(|cell| one_line(cell)).collect();
        cells.join("\t")
    });
    layout(&lines.collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::v1::ContainerProcess;

    #[test]
    fn columns_align_with_titles() {
        let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let response = ContainerTopResponse {
            titles: words(&["PID", "CMD"]),
            processes: vec![ContainerProcess {
                columns: words(&["12345678901", "sh\n-c\tx"]),
            }],
        };
        assert_eq!(table(&response), "PID           CMD\n12345678901   sh -c x\n");
    }
}
