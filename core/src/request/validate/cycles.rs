//! Finds the edges of a directed graph that lie on a cycle, in linear time.
//!
//! Uses Kosaraju's algorithm. It is iterative, because a path can include every service of a stack.

use std::collections::{BTreeMap, BTreeSet};

type Graph<'a> = BTreeMap<&'a str, Vec<&'a str>>;

/// The strongly connected components of a graph.
#[derive(Debug)]
pub(super) struct Components<'a> {
    /// Maps each vertex to the representative of its component.
    roots: BTreeMap<&'a str, &'a str>,
}

impl<'a> Components<'a> {
    pub(super) fn of(edges: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let mut forward = Graph::new();
        let mut backward = Graph::new();
        for (from, to) in edges {
            forward.entry(from).or_default().push(to);
            backward.entry(to).or_default().push(from);
        }
        let mut roots = BTreeMap::new();
        for root in postorder(&forward).into_iter().rev() {
            let mut open = vec![root];
            while let Some(vertex) = open.pop() {
                if !roots.contains_key(vertex) {
                    roots.insert(vertex, root);
                    open.extend(backward.get(vertex).into_iter().flatten());
                }
            }
        }
        Self { roots }
    }

    /// Returns whether an edge of the graph is part of a cycle.
    pub(super) fn is_on_cycle(&self, from: &str, to: &str) -> bool {
        self.roots.get(from) == self.roots.get(to)
    }
}

fn postorder<'a>(graph: &Graph<'a>) -> Vec<&'a str> {
    let mut order = Vec::new();
    let mut seen = BTreeSet::new();
    let mut open: Vec<(&str, bool)> = graph.keys().map(|vertex| (*vertex, false)).collect();
    while let Some((vertex, is_finished)) = open.pop() {
        if is_finished {
            order.push(vertex);
        } else if seen.insert(vertex) {
            open.push((vertex, true));
            open.extend(graph.get(vertex).into_iter().flatten().map(|next| (*next, false)));
        }
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reaches(edges: &[(&str, &str)], from: &str, to: &str, steps: u8) -> bool {
        let mut next = edges.iter().filter(|(start, _)| *start == from);
        from == to || steps > 0 && next.any(|(_, end)| reaches(edges, end, to, steps - 1))
    }

    #[test]
    fn agrees_with_a_search_on_every_graph_of_four_vertices() {
        let names = ["a", "b", "c", "d"];
        let pairs = names.iter().flat_map(|from| names.map(|to| (*from, to)));
        let pairs: Vec<_> = pairs.filter(|(from, to)| from != to).collect();
        for set in 0..1_u32 << pairs.len() {
            let chosen = pairs.iter().enumerate().filter(|(n, _)| set & (1 << n) != 0);
            let edges: Vec<_> = chosen.map(|(_, edge)| *edge).collect();
            let components = Components::of(edges.iter().copied());
            for (from, to) in &edges {
                assert_eq!(
                    components.is_on_cycle(from, to),
                    reaches(&edges, to, from, 3),
                    "{edges:?}"
                );
            }
        }
    }
}
