// Prints TypeScript declarations for the JSON form of the given proto files, so that the page's calls are type-checked.

const fs = require("node:fs");
const protobuf = require("protobufjs");

/**
 * JSON omits default values, so fields are optional. A manager always sets these.
 * @type {Record<string, string[]>}
 */
const REQUIRED = {
  Cluster: ["spec", "status"],
  Event: ["object"],
  GetNodeResponse: ["node"],
  GetServiceResponse: ["service"],
  Node: ["id", "meta", "spec", "status"],
  NodeSummary: ["node"],
  RevisionSummary: ["number"],
  RouteSummary: ["route", "service"],
  Service: ["id", "meta", "spec"],
  ServiceSpec: ["name"],
  ServiceSummary: ["service"],
  Stack: ["id", "meta", "spec"],
  StackRevisionSummary: ["number"],
  StackSpec: ["name"],
  Task: ["id", "service", "slot", "status"],
  TaskLines: ["task"],
  User: ["name"],
  VolumeSummary: ["name"],
};

/** @param {protobuf.Field} field */
function fieldType(field) {
  const type = field.type
    .replace(/^([a-z]+64|bytes)$/, "string")
    .replace(/^([a-z]+32|float|double)$/, "number")
    .replace(/^bool$/, "boolean");
  if (field.map) return `Record<string, ${type}>`;
  return field.repeated ? `${type}[]` : type;
}

const root = new protobuf.Root();
for (const file of process.argv.slice(2)) protobuf.parse(fs.readFileSync(file, "utf8"), root);

console.log("declare namespace api {");
for (const item of root.define("shoal.v1").nestedArray) {
  if (item instanceof protobuf.Enum) {
    console.log(`type ${item.name} = "${Object.keys(item.values).join('" | "')}";`);
  } else if (item instanceof protobuf.Type) {
    const fields = item.fieldsArray.map(
      (field) => `${field.name}${REQUIRED[item.name]?.includes(field.name) ? "" : "?"}: ${fieldType(field)};`,
    );
    console.log(`interface ${item.name} { ${fields.join(" ")} }`);
  } else if (item instanceof protobuf.Service) {
    for (const { name, requestType, responseType } of item.methodsArray) {
      console.log(`interface Requests { "${item.name}/${name}": ${requestType} }`);
      console.log(`interface Responses { "${item.name}/${name}": ${responseType} }`);
    }
  }
}
console.log("type Method = keyof Requests;\n}");
