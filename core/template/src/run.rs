//! Executes the nodes of a parsed template.
//!
//! Execution fails once it exceeds the work or output size in `Limits`, so loops cannot use unbounded time or
//! memory.

mod pipeline;

use crate::{
    Entries, Error, Host, Limits, Template, Value,
    ast::{Conditional, Loop, Node, Pipeline},
};

/// Amount subtracted from `Limits::work` for every step, on top of the number of bytes the step processes.
const STEP_COST: usize = 64;

pub(crate) fn run<'v>(
    template: &'v Template,
    host: &impl Host<'v>,
    limits: &mut Limits,
) -> Result<Vec<u8>, Error> {
    let mut interpreter = Interpreter {
        text: &template.text,
        host,
        limits,
        variables: Vec::new(),
        out: Vec::new(),
    };
    interpreter.nodes(&template.nodes, &host.root())?;
    Ok(interpreter.out)
}

struct Interpreter<'a, 'v, H: Host<'v>> {
    text: &'v str,
    host: &'a H,
    limits: &'a mut Limits,
    /// The values of the variables in scope, at the indices that the parser assigned.
    variables: Vec<Value<'v, H::Object>>,
    out: Vec<u8>,
}

/// How execution proceeds after a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    Next,
    Break,
    Continue,
}

impl<'v, H: Host<'v>> Interpreter<'_, 'v, H> {
    fn nodes(&mut self, nodes: &'v [Node], dot: &Value<'v, H::Object>) -> Result<Flow, Error> {
        let scope_len = self.variables.len();
        let mut flow = Flow::Next;
        for node in nodes {
            flow = self.node(node, dot)?;
            if flow != Flow::Next {
                break;
            }
        }
        self.variables.truncate(scope_len);
        Ok(flow)
    }

    fn node(&mut self, node: &'v Node, dot: &Value<'v, H::Object>) -> Result<Flow, Error> {
        match node {
            Node::Text(span) => {
                let location = String::new();
                self.write(self.text[span.clone()].as_bytes())
                    .map_err(|reason| Error { location, reason })?;
                Ok(Flow::Next)
            }
            Node::Output(pipeline) => {
                let value = self.pipeline(pipeline, dot)?;
                if pipeline.variables.is_empty() {
                    self.write(&value.to_bytes())
                        .map_err(|reason| self.error(pipeline, reason))?;
                }
                Ok(Flow::Next)
            }
            Node::Conditional(block) => self.scoped(|this| this.conditional(block, dot)),
            Node::Range(block) => self.scoped(|this| this.range(block, dot)),
            Node::Break => Ok(Flow::Break),
            Node::Continue => Ok(Flow::Continue),
        }
    }

    /// Executes a block, then drops the variables that its opening action declared.
    fn scoped(&mut self, block: impl FnOnce(&mut Self) -> Result<Flow, Error>) -> Result<Flow, Error> {
        let scope_len = self.variables.len();
        let flow = block(self);
        self.variables.truncate(scope_len);
        flow
    }

    fn conditional(&mut self, block: &'v Conditional, dot: &Value<'v, H::Object>) -> Result<Flow, Error> {
        for (condition, body) in &block.branches {
            let value = self.pipeline(condition, dot)?;
            if value.is_true() {
                return self.nodes(body, if block.sets_dot { &value } else { dot });
            }
        }
        self.nodes(&block.otherwise, dot)
    }

    fn range(&mut self, block: &'v Loop, dot: &Value<'v, H::Object>) -> Result<Flow, Error> {
        let over = &block.over;
        let entries: Entries<'v, H::Object> = match self.pipeline(over, dot)? {
            Value::Int(count) => Box::new((0..count).map(|n| (Value::Int(n), Value::Int(n)))),
            value => self
                .host
                .entries(value)
                .map_err(|reason| self.error(over, reason))?,
        };
        let mut entries = entries.peekable();
        if entries.peek().is_none() {
            // As in Go, a `continue` in the `else` branch applies to the enclosing loop, but a `break` only
            // ends this `range`.
            return Ok(match self.nodes(&block.otherwise, dot)? {
                Flow::Continue => Flow::Continue,
                Flow::Next | Flow::Break => Flow::Next,
            });
        }
        for (key, item) in entries {
            self.charge(0).map_err(|reason| self.error(over, reason))?;
            // `range $k, $v` binds the key and the item. With one variable, only the item is bound.
            let values = [&key, &item].into_iter().skip(2 - over.variables.len());
            for (index, value) in over.variables.iter().zip(values) {
                self.variables[*index] = value.clone();
            }
            if self.nodes(&block.body, &item)? == Flow::Break {
                break;
            }
        }
        Ok(Flow::Next)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.charge(bytes.len())?;
        if self.out.len() + bytes.len() > self.limits.output_bytes {
            let max_kib = self.limits.output_bytes >> 10;
            return Err(format!(
                "expected at most {max_kib} KiB after template expansion, found more"
            ));
        }
        self.out.extend(bytes);
        Ok(())
    }

    /// Subtracts `STEP_COST + bytes` from the work budget. Fails if too little is left.
    fn charge(&mut self, bytes: usize) -> Result<(), String> {
        let left = self.limits.work.checked_sub(STEP_COST + bytes);
        self.limits.work = left.ok_or("the template exceeds its work limit: too many loop iterations")?;
        Ok(())
    }

    fn error(&self, pipeline: &Pipeline, reason: String) -> Error {
        Error::at(self.text, &pipeline.span, reason)
    }
}
