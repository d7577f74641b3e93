//! Evaluates the pipeline inside an action.

use super::Interpreter;
use crate::{
    Error, Host, Literal, Value,
    ast::{Base, Command, Operand, Pipeline},
};

impl<'v, H: Host<'v>> Interpreter<'_, 'v, H> {
    /// Evaluates a pipeline and assigns the value to its variables.
    pub(super) fn pipeline(
        &mut self,
        pipeline: &'v Pipeline,
        dot: &Value<'v, H::Object>,
    ) -> Result<Value<'v, H::Object>, Error> {
        let value = self.commands(&pipeline.commands, dot);
        let value = value.map_err(|reason| self.error(pipeline, reason))?;
        for index in &pipeline.variables {
            if pipeline.declares {
                self.variables.push(value.clone());
            } else {
                self.variables[*index] = value.clone();
            }
        }
        Ok(value)
    }

    fn commands(
        &mut self,
        commands: &'v [Command],
        dot: &Value<'v, H::Object>,
    ) -> Result<Value<'v, H::Object>, String> {
        let mut piped = None;
        for command in commands {
            piped = Some(self.command(command, piped, dot)?);
        }
        Ok(piped.unwrap_or(Value::Nil))
    }

    fn command(
        &mut self,
        command: &'v Command,
        piped: Option<Value<'v, H::Object>>,
        dot: &Value<'v, H::Object>,
    ) -> Result<Value<'v, H::Object>, String> {
        let result = match command {
            Command::Value(operand) => return self.operand(operand, dot),
            Command::Call(function @ ("and" | "or"), arguments) => {
                return self.short_circuit(function, arguments, piped, dot);
            }
            Command::Call(function, arguments) => {
                let arguments = self.arguments(arguments, piped, dot)?;
                self.host.call(function, &arguments)?
            }
            Command::Method {
                receiver,
                name,
                arguments,
            } => {
                let receiver = self.operand(receiver, dot)?;
                let arguments = self.arguments(arguments, piped, dot)?;
                self.host.call_method(&receiver, name, &arguments)?
            }
        };
        self.charge(result.size())?;
        Ok(result)
    }

    /// Evaluates `and` or `or`: returns the first argument that decides the result, or else the last.
    fn short_circuit(
        &mut self,
        function: &str,
        arguments: &'v [Operand],
        piped: Option<Value<'v, H::Object>>,
        dot: &Value<'v, H::Object>,
    ) -> Result<Value<'v, H::Object>, String> {
        let mut last = None;
        for argument in arguments {
            let value = self.operand(argument, dot)?;
            if value.is_true() == (function == "or") {
                return Ok(value);
            }
            last = Some(value);
        }
        piped
            .or(last)
            .ok_or_else(|| format!("expected a value after {function}"))
    }

    fn arguments(
        &mut self,
        operands: &'v [Operand],
        piped: Option<Value<'v, H::Object>>,
        dot: &Value<'v, H::Object>,
    ) -> Result<Vec<Value<'v, H::Object>>, String> {
        let values = operands.iter().map(|operand| self.operand(operand, dot));
        values.chain(piped.map(Ok)).collect()
    }

    fn operand(
        &mut self,
        operand: &'v Operand,
        dot: &Value<'v, H::Object>,
    ) -> Result<Value<'v, H::Object>, String> {
        let mut value = match &operand.base {
            Base::Literal(Literal::Nil) => Value::Nil,
            Base::Literal(Literal::Bool(value)) => Value::Bool(*value),
            Base::Literal(Literal::Int(number)) => Value::Int(*number),
            Base::Literal(Literal::Float(number)) => Value::Float(*number),
            Base::Literal(Literal::Text(text)) => text.as_str().into(),
            Base::Dot => dot.clone(),
            Base::Root => self.host.root(),
            Base::Variable(index) => self.variables[*index].clone(),
            Base::Group(commands) => self.commands(commands, dot)?,
        };
        if !operand.path.is_empty() {
            value = self.host.field(value, &operand.path)?;
        }
        self.charge(value.size())?;
        Ok(value)
    }
}
