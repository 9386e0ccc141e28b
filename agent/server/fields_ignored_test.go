package server_test

// This file has the reasons for which many methods ignore a field of their request. A reason of one method stands in its row in
// methods_test.go.

// Sets of fields.
const (
	consistency = `AllowStale RequireConsistent MaxStaleDuration`
	blocking    = `MinQueryIndex MaxQueryTime KnownRights`
	keptOptions = "-Token -MinQueryIndex -MaxQueryTime -KnownRights -AllowStale -RequireConsistent -MaxStaleDuration"
)

// because returns a list of fields for the row of a method.
func because(fields, reason string) *fieldList { return &fieldList{"*", fields, reason} }

// Reasons that several rows name in the column ignores.
var (
	notFromState    = because(consistency+" "+blocking, "the answer does not come from the state, so it has no index and no age")
	onlyAtLeader    = because(consistency+" "+blocking, "only the leader has the answer, in its memory and without an index")
	withoutBlocking = because(blocking, "the reply has no metadata of a blocking query")
	randomOrder     = because(blocking, "a prepared query does not block: each answer has another order")
	tokenUnused     = because("Token", "the method needs no right")
	forTheReceiver  = because("Datacenter", "the request is for the server that receives it")
	aboutServers    = because("NodeMetaFilters Source PeerName", "the answer is about the servers, and has no objects of the catalog")
	unselected      = because("NodeMetaFilters Source", "the route of the method takes neither ?node-meta nor ?near")
	withoutDistance = because("Source", "names of services have no distance")
	withoutLinks    = because("Policy Role AuthMethod ServiceName GlobalOnly LocalOnly", "these objects have no such links")
	withoutHash     = because("IfHash", "these objects have no hash")
	oneKind         = because("Kinds", "they read one kind")
	allOfAKind      = because("Name", "they list all entries of a kind")
	setByLeader     = because("ExactChecks Ops.Check.Exact", "only the leader sets it")
)

// Reasons that several rows name in the column readsUnseen.
var (
	refusedWithoutCA = because("Token", "a server without a CA refuses the request before it looks at the token")
	loggedAsAWhole   = because("*.CreateIndex *.ModifyIndex", "the object goes to the log as a whole")
	keptAsAWhole     = because("*", "the leader keeps the whole request, and shows it in the status")
)

// commonlyIgnored has the fields that cannot change the answer of any method, or of any method of a service. A method that is an
// exception repeats the fields in its column uses.
var commonlyIgnored = []*fieldList{
	// Options
	{"*", "UseCache MaxAge MustRevalidate StaleIfError", "they are for the cache of the agent that sends the request"},
	{"*", "AllowNotModifiedResponse", "it permits a short answer, and the whole answer is right, too"},
	{"*", "Filter", "the routes of these methods take no ?filter, and agents pass the parameter on for all routes"},

	// Features that do not exist
	{"*", "Source.Segment Source.NodePartition Agent.NodePartition", "there is one network segment and one partition"},
	{"*", "MergeCentralConfig", "it adds the settings of the mesh to proxies, and there is no mesh"},
	{"*", "ServiceKind", "these methods find a service by its name, and their routes have no parameter for a kind"},
	{"Intention.*", "*.SourceNS *.DestinationNS Match.Entries.Namespace Match.Entries.Partition", "there is one namespace and one partition"},

	// Types that several methods share
	{"*", "Source.Ip", "only a prepared query can sort by the distance from an address"},
	{"PreparedQuery.*", "Agent.Ip", "the address of the client is in Source"},
	{"*", "NodeOnly", "the answer has no list of services to leave out, or is asked for because of that list"},
	{"*", "WithLocks", "only sessions hold locks"},
	{"*", "IndexOnly", "only the reply of Health.ServiceNodes has an Epoch, without which the caller takes the instances"},
	{"Health.*", "ServiceAddress", "only the catalog finds instances by their address"},
	{"ACL.*", "Create", "a clone is always new, and the ID or the name says whether other objects are"},
	{"Intention.*", "IntentionID Exact", "they are the question of Intention.Get"},
	{"Intention.*", "Match", "it is the question of Intention.Match"},
	{"Intention.*", "Check", "it is the question of Intention.Check"},
	{"Intention.*", "Legacy", "it is for the list that a secondary datacenter copies"},

	// Parts of objects
	{"*", "CreateIndex *.CreateIndex", "the state store sets it"},
	{"*", "ModifyIndex *.ModifyIndex", "the state store sets it, and there is no check-and-set"},
	{"*", "*.Since", "the state store sets it"},
	{"ACL.*", "Object.Hash Object.CreateTime Object.TemplatedPolicies.TemplateID", "the server sets them"},
}

// commonlyUnseen has the fields that all methods read in a way that TestEveryFieldOfARequestCounts cannot see.
var commonlyUnseen = []*fieldList{
	{"*", "From", "report mode records it as the sender"},
	{"*", "MemberKey", "it counts only with access control and a roster: see TestWhoOwnsANode in package server/trust"},
	{"*", "LeaveAfter", "it counts only while a server is cut off from the leader: see TestWaitingQueriesMove"},
	{"*", "WantJSON", "it chooses only the format of the reply: see TestServersAndAgentsEncodeTheSame"},
	{"*", "Linger", "it counts only after a change during the wait: see TestBlockingQueryLingers"},
}
