//go:build unix

package module

// leftOut lists the module's tests that do not run, by reason.
var leftOut = []struct {
	why   string
	tests []string
}{
	{"they read certificates that are not in the module", []string{
		"TestAPI_ClientTLSOptions",
		"TestAPI_SetupTLSConfig",
	}},
	// Memberlist answers a join before it adds the member, so on a busy machine Consul fails in the same way. The filters of
	// /v1/agent/members are tested in test/consul/filters.
	{"it asks for the members of an agent at the moment at which another has joined it, and does not wait", []string{
		"TestAPI_AgentMembersOpts",
	}},
	{"they are about the service mesh, which there is not", []string{
		"TestAPI_AgentConnectAuthorize",
		"TestAPI_AgentConnectCALeaf",
		"TestAPI_AgentServices_SidecarService",
		"TestAPI_CatalogConnect",
		"TestAPI_CatalogConnect_Filter",
		"TestAPI_CatalogGatewayServices_Ingress",
		"TestAPI_CatalogGatewayServices_Terminating",
		"TestAPI_ConfigEntries",
		"TestAPI_ConfigEntries_APIGateway",
		"TestAPI_ConfigEntries_ExportedServices",
		"TestAPI_ConfigEntries_HTTPRoute",
		"TestAPI_ConfigEntries_IngressGateway",
		"TestAPI_ConfigEntries_InlineCertificate",
		"TestAPI_ConfigEntries_JWTProvider",
		"TestAPI_ConfigEntries_ServiceIntentions",
		"TestAPI_ConfigEntries_TerminatingGateway",
		"TestAPI_ConfigEntry_DiscoveryChain",
		"TestAPI_ConfigEntry_ServiceResolver_LoadBalancer",
		"TestAPI_ConnectCAConfig_get_set",
		"TestAPI_ConnectIntentionCheck",
		"TestAPI_ConnectIntentionCreateListGetUpdateDelete",
		"TestAPI_ConnectIntentionGet_invalidId",
		"TestAPI_ConnectIntentionMatch",
		"TestAPI_DiscoveryChain_Get",
		"TestAPI_HealthConnect",
		"TestAPI_HealthConnect_Filter",
		"TestAPI_HealthIngress",
		"TestAPI_Internal_AssignServiceVirtualIP",
		"TestAPI_Peering_ACLDeny",
		"TestAPI_Peering_GenerateToken_ExternalAddresses",
		"TestAPI_Peering_GenerateToken_Read_Establish_Delete",
		"TestAPI_Peering_List",
		"TestAPI_Peering_Read_ErrorHandling",
		"TestAPI_RawV2ExportedServices",
		"TestConnectLeafWatch",
		"TestConnectRootsWatch", // it replaces the CA, through connect/ca/configuration
	}},
}

func leftOutNames() []string {
	var names []string
	for _, group := range leftOut {
		names = append(names, group.tests...)
	}
	return names
}
