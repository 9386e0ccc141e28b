package local

// Clients often send back an object that they have read, with all its fields. This file turns such an object into a valid definition.

// serviceAsDefined turns a service that the client has read into its definition. An answer has the name of the service in the
// field Service, and a definition has it in Name. If the two fields disagree, Service stays in the body.
func serviceAsDefined(body map[string]any) map[string]any {
	name, ok := body["Service"].(string)
	hasOtherName := body["Name"] != nil && body["Name"] != name
	if ok && !hasOtherName {
		body["Name"] = name
		deleteFields(body, "Service", "ContentHash", "Datacenter", "PeerName")
	}
	deleteFields(body, "CreateIndex", "ModifyIndex")
	return body
}

// checkAsDefined turns a check that the client has read from this agent into its definition. node is the agent's name. The client must
// add the target, such as HTTP or TTL, because answers do not contain it.
func checkAsDefined(body map[string]any, node string) map[string]any {
	if readFromThisAgent := body["Node"] == node; readFromThisAgent {
		deleteFields(body, "Node", "Output", "ServiceName", "ServiceTags", "Type", "ExposedPort", "Since", "PeerName")
		if definition, ok := body["Definition"].(map[string]any); ok && len(definition) == 0 {
			deleteFields(body, "Definition")
		}
	}
	deleteFields(body, "CreateIndex", "ModifyIndex")
	return body
}

// deleteFields removes fields from a body.
func deleteFields(body map[string]any, fields ...string) {
	for _, field := range fields {
		delete(body, field)
	}
}
