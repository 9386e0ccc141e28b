package server_test

// Sets of methods for the lists below.
const (
	// ofWholeDatacenter take a DCSpecificRequest only for its datacenter and its options.
	ofWholeDatacenter = withoutBlocking + ` Status.Leader Status.Peers Internal.AgentInfo ACL.ReplicationStatus`
	withoutBlocking   = `Operator.RaftGetConfiguration Operator.AutopilotGetConfiguration ConnectCA.ConfigurationGet
		Operator.ServerHealth Operator.AutopilotState Health.Servers Authority.ListMembers`
	// unselected list all objects of their kind, in a fixed order.
	unselected = `Coordinate.ListNodes Internal.NodeDump Internal.CatalogOverview Health.Failing PreparedQuery.List ConnectCA.Roots
		Authority.ListTokens Operator.AreaList`
	// notFromState answer from gossip, from Raft or from the memory of one server, or do something.
	notFromState = `Status.Leader Status.Peers Internal.AgentInfo Catalog.ListDatacenters Agent.Monitor Internal.EventFire
		Internal.KeyringOperation Operator.AreaMembers Operator.AreaJoin Operator.AreaTryTLS Health.Servers`
	onlyAtLeader = `Session.Renew ACL.ReplicationStatus ACL.Report Operator.ServerHealth Operator.AutopilotState Authority.ListMembers`
	// butFiltered are exceptions for the methods that apply QueryOptions.Filter.
	butFiltered = `-Catalog.ListNodes -Catalog.ListServices -Catalog.ServiceNodes -Catalog.NodeService* -Health.* -Coordinate.*
		-Internal.Node* -Internal.ServiceDump -ConfigEntry.List -Intention.List`
	consistency = `AllowStale RequireConsistent MaxStaleDuration`
	blocking    = `MinQueryIndex MaxQueryTime KnownRights`
)

// ignoredFields has the fields that cannot change the answer of a method, with the reason.
var ignoredFields = []*fieldList{
	// Options
	{"*", "UseCache MaxAge MustRevalidate StaleIfError", "they are for the cache of the agent that sends the request"},
	{"*", "AllowNotModifiedResponse", "it permits a short answer, and the whole answer is right, too"},
	{"Secure.Plan", "KnownRevoked", "it permits a short answer, and the whole answer is right, too"},
	{"Secure.Plan", "KnownConfiguredCAs", "it only ends the wait when the ca_file of the server changes"},
	{"* " + butFiltered, "Filter", "the routes of these methods take no ?filter, and agents pass the parameter on for all routes"},
	{notFromState, consistency + " " + blocking, "the answer does not come from the state, so it has no index and no age"},
	{onlyAtLeader, consistency + " " + blocking, "only the leader has the answer, in its memory and without an index"},
	{withoutBlocking + " ACL.Authorize Intention.Check", blocking, "the reply has no metadata of a blocking query"},
	{"Health.Servers", "Filter", "the filter of its route is for the checks"},
	{"PreparedQuery.Ex*", blocking, "a prepared query does not block: each answer has another order"},
	{
		"Status.* Internal.AgentInfo Catalog.ListDatacenters ACL.ReplicationStatus ConnectCA.Roots Secure.Plan Operator.AreaTryTLS " +
			"Operator.EncryptionStatements ACL.Needs", "Token", "the method needs no right: see free in rights_test.go",
	},
	{"Agent.Monitor Operator.AreaTryTLS", "Datacenter", "the request is for the server that receives it"},
	{"Internal.KeyringOperation", "Datacenter", "the operation is for all datacenters, unless Forwarded or LocalOnly is set"},
	{"Operator.EncryptionStatements", "Datacenter", "a server returns the statements that it has itself"},

	// Features that do not exist
	{"*", "Source.Segment Source.NodePartition Agent.NodePartition", "there is one network segment and one partition"},
	{"*", "MergeCentralConfig", "it adds the settings of the mesh to proxies, and there is no mesh"},
	{"* -Internal.ServiceDump", "ServiceKind", "these methods find a service by its name, and their routes have no parameter for a kind"},
	{"Internal.ServiceDump", "NodesOnly", "the reply has only Nodes anyway: without peers, ImportedNodes is empty"},
	{"Intention.*", "*.SourceNS *.DestinationNS Match.Entries.Namespace Match.Entries.Partition", "there is one namespace and one partition"},

	// Types that several methods share
	{ofWholeDatacenter, "NodeMetaFilters Source PeerName", "the answer is about the servers, and has no objects of the catalog"},
	{unselected, "NodeMetaFilters Source", "the routes of these methods take neither ?node-meta nor ?near"},
	{"Catalog.ListServices Catalog.ServiceList", "Source", "names of services have no distance"},
	{"* -PreparedQuery.Execute", "Source.Ip", "only a prepared query can sort by the distance from an address"},
	{"PreparedQuery.*", "Agent.Ip", "the address of the client is in Source"},
	{"* -Catalog.NodeService*", "NodeOnly", "the answer has no list of services to leave out, or is asked for because of that list"},
	{"* -Health.ServiceNodes", "IndexOnly", "only the reply of Health.ServiceNodes has an Epoch, without which the caller takes the instances"},
	{"Health.*", "ServiceAddress", "only the catalog finds instances by their address"},
	{"Catalog.ServiceNodes", "HealthFilterType", "the catalog lists instances without their health, and its routes have no ?passing"},
	{"Health.ServiceChecks", "ServiceTag ServiceTags TagFilter HealthFilterType Connect Ingress", "they select instances, and the answer has checks"},
	{"Catalog.AddressOwners", "* -Datacenter -PeerName -ServiceAddress " + keptOptions, "it looks up an address"},
	{"PreparedQuery.Explain", "Limit Connect Source Agent -Agent.Segment", "the answer is the query, and has no instances"},
	{"Session.List", "SessionID Session", "it lists all sessions"},
	{"ACL.PolicyList ACL.AuthMethodList", "Policy Role AuthMethod ServiceName GlobalOnly LocalOnly", "these objects have no such links"},
	{"ACL.RoleList", "Role AuthMethod ServiceName GlobalOnly LocalOnly", "roles are selected only by a policy"},
	{"ACL.BindingRuleList", "Policy Role ServiceName GlobalOnly LocalOnly", "binding rules are selected only by an auth method"},
	{"ACL.BindingRuleRead", "Name", "a binding rule has no name"},
	{"ACL.Logout", "ID", "it deletes the token of the request"},
	{"ACL.* -ACL.TokenSet", "Create", "a clone is always new, and the ID or the name says whether other objects are"},
	{"ConfigEntry.Get ConfigEntry.List", "Kinds", "they read one kind"},
	{"ConfigEntry.List ConfigEntry.ListAll", "Name", "they list all entries of a kind"},
	{"ConfigEntry.ListAll", "Kind", "it reads Kinds"},
	{"Intention.* -Intention.Get", "IntentionID Exact", "they are the question of Intention.Get"},
	{"Intention.* -Intention.Match", "Match", "it is the question of Intention.Match"},
	{"Intention.* -Intention.Check", "Check", "it is the question of Intention.Check"},
	{"Intention.* -Intention.List", "Legacy", "it is for the list that a secondary datacenter copies"},
	{"Intention.Get", "Exact.SourceType", "the names of the two services identify an intention"},

	// Parts of objects
	{"*", "CreateIndex *.CreateIndex", "the state store sets it"},
	{"* -KVS.Apply -Txn.*", "ModifyIndex *.ModifyIndex", "the state store sets it, and there is no check-and-set"},
	{"*", "*.Since", "the state store sets it"},
	{"ACL.*", "Object.Hash Object.CreateTime Object.TemplatedPolicies.TemplateID", "the server sets them"},
	{"ACL.TokenClone", "Object -Object.AccessorID -Object.Description", "the clone has the rest from the original"},
	{"ACL.Authorize", "Requests.Allow Requests.Rule Requests.Policy", "they are the answer"},
	{"PreparedQuery.Apply", "Query.TokenAccessor", "the leader sets it from Query.Token: a caller must not choose whose rights a query has"},
	{"Txn.Apply", "Ops.Node.Node.Partition", "there are no partitions, and a snapshot could not keep the field"},
	{
		"PreparedQuery.ExecuteRemote", "Query -Query.Service -Query.DNS Query.Service.Failover Query.Service.Near",
		"the first datacenter has found the query, filled in the template and chosen the token; it fails over, and only its distances are known",
	},
	{"Catalog.Register Txn.*", "ExactChecks Ops.Check.Exact", "only the leader sets it"},
	{"Catalog.Register", "AllFields", "it matters only during a takeover"},
	{"Txn.Read", blocking, "a transaction does not block"},
	{"Txn.Read", "Ops.Session.Verb", "no operation on a session is a read, so each is refused"},
	{"Txn.Apply", "Ops.Node.Node.Datacenter", "a node is in the datacenter of the request"},
	{"Txn.Apply", "Ops.Session.Session -Ops.Session.Session.ID", "a transaction can only delete a session"},
	{
		"Txn.Read", `Ops.KV.DirEnt Ops.Node.Node Ops.Service.Service Ops.Check.Check Ops.Session.Session -*.PeerName
			-Ops.KV.DirEnt.Key -Ops.KV.DirEnt.Session -Ops.KV.DirEnt.ModifyIndex -Ops.Node.Node.Node -Ops.Node.Node.ID -Ops.Service.Service.ID
			-Ops.Check.Check.Node -Ops.Check.Check.CheckID`,
		"a read needs only the name of an object",
	},
	{
		"AutoConfig.InitialConfiguration", "ConsulToken",
		"the JWT alone says who the new agent is, and servers answer the request themselves: no right of a token is needed or lent",
	},
}

const keptOptions = "-Token -MinQueryIndex -MaxQueryTime -KnownRights -AllowStale -RequireConsistent -MaxStaleDuration"

// shownElsewhere has fields that the server reads in a way that TestEveryFieldOfARequestCounts cannot see.
var shownElsewhere = []*fieldList{
	{"*", "From", "report mode records it as the sender"},
	{"*", "MemberKey", "it counts only with access control and a roster: see TestWhoOwnsANode in package security"},
	{"*", "LeaveAfter", "it counts only while a server is cut off from the leader: see TestWaitingQueriesMove"},
	{"*", "Linger", "it counts only after a change during the wait: see TestBlockingQueryLingers"},
	{"Authority.CreateToken ConnectCA.Sign", "Token", "a server without a CA refuses the request before it looks at the token"},
	{"Operator.RaftGetConfiguration", "MaxStaleDuration", "it counts only while there is a leader"},
	{"Operator.EncryptionStatus", "Datacenter", "the handler forwards the request, after the check of the token"},
	{"Authority.UseCA Operator.AreaApply Operator.AutopilotSetConfiguration", "*.CreateIndex *.ModifyIndex", "the object goes to the log as a whole"},
	{"Secure.Plan", "Member.*", "it counts only for a key with a row, and for known statements: see TestPlanForAMember"},
	{"Roster.Enlist", "*", "the whole request goes to Roster.Write"},
	{"Roster.Write", "Row.CreateIndex Row.Since", "the row goes to the log as a whole"},
	{"Roster.Statements", "*", "package roster reads the request"},
	{"Secure.Status", "Forwarded", "package call reads it with ByServer"},
	{"Secure.Confirm Internal.StateEncryption", "*", "the leader keeps the whole request, and shows it in the status"},
	{"Subscribe", "Datacenter", "Subscriptions.serve forwards the stream"},
}
