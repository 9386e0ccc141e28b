package wire

import "strings"

// Method has the facts about an RPC method that its callers and the servers share.
type Method struct {
	// Leader means that only the leader answers. If the request permits a stale read (see
	// QueryOptions.AllowStale), any server may.
	Leader bool
	// Repeatable means that a call may run twice without harm. It can therefore be sent
	// again if its answer was lost.
	Repeatable bool
	// Counted says which rate of limits.request_limits the method counts for.
	Counted Counted
	// Access says who may call the method.
	Access Access
}

// Names for the first two columns of Methods.
const (
	leader, anyServer = true, false
	repeatable, once  = true, false
)

// Counted is a rate of limits.request_limits.
type Counted uint8

// Values of Counted.
const (
	Reads  Counted = iota // read_rate
	Writes                // write_rate
	// Uncounted methods have to work on a server with too many requests: agents join, leave, renew their
	// certificates and keys, and ask for the rights of a token. If they could not ask, acl.down_policy
	// would decide, and a caller could bring that about.
	Uncounted
)

// Methods has the facts about every RPC method. A method without a row cannot be called.
//
// Every member learns from gossip what Status.* and Internal.AgentInfo tell, so anybody
// may call them. Status.RaftStats is for autopilot. All agents may call Operator.* for
// the users of their HTTP API. The user's token decides. Without access control, these users
// count as operators.
var Methods = map[string]Method{
	"Status.Ping":          {anyServer, repeatable, Uncounted, AllowAll},
	"Status.CallerAddress": {anyServer, repeatable, Uncounted, AllowAll},
	"Status.Leader":        {anyServer, repeatable, Uncounted, AllowAll},
	"Status.Peers":         {anyServer, repeatable, Uncounted, AllowAll},
	"Status.RaftStats":     {anyServer, repeatable, Uncounted, AllowServer},

	"Agent.Monitor":             {anyServer, once, Uncounted, AllowServer | AllowCLI},
	"Internal.AgentInfo":        {anyServer, repeatable, Uncounted, AllowAll},
	"Internal.EventFire":        {anyServer, once, Writes, operatorAccess},
	"Internal.KeyringOperation": {anyServer, repeatable, Uncounted, operatorAccess},
	"Internal.StateEncryption":  {anyServer, repeatable, Uncounted, AllowAgents},
	"Internal.NodeInfo":         {leader, repeatable, Reads, dataAccess},
	"Internal.NodeDump":         {leader, repeatable, Reads, dataAccess},
	"Internal.ServiceDump":      {leader, repeatable, Reads, dataAccess},
	"Internal.CatalogOverview":  {leader, repeatable, Reads, dataAccess},

	"ACL.Report":   {anyServer, repeatable, Reads, operatorAccess},
	"ACL.Observed": {anyServer, once, Uncounted, AllowAgents},

	"Catalog.Register":        {leader, once, Writes, dataAccess},
	"Catalog.Deregister":      {leader, once, Writes, dataAccess},
	"Catalog.ListDatacenters": {anyServer, repeatable, Reads, dataAccess},
	"Catalog.ListNodes":       {leader, repeatable, Reads, dataAccess},
	"Catalog.ListServices":    {leader, repeatable, Reads, dataAccess},
	"Catalog.ServiceList":     {leader, repeatable, Reads, dataAccess},
	"Catalog.ServiceNodes":    {leader, repeatable, Reads, dataAccess},
	"Catalog.AddressOwners":   {leader, repeatable, Reads, dataAccess},
	"Catalog.NodeServices":    {leader, repeatable, Reads, dataAccess},
	"Catalog.NodeServiceList": {leader, repeatable, Reads, dataAccess},

	"Health.ChecksInState":    {leader, repeatable, Reads, dataAccess},
	"Health.NodeChecks":       {leader, repeatable, Reads, dataAccess},
	"Health.ServiceChecks":    {leader, repeatable, Reads, dataAccess},
	"Health.ServiceNodes":     {leader, repeatable, Reads, dataAccess},
	"Health.ServiceNodesJSON": {leader, repeatable, Reads, dataAccess},
	"Health.Failing":          {leader, repeatable, Reads, dataAccess},

	"KVS.Apply":    {leader, once, Writes, dataAccess},
	"KVS.Get":      {leader, repeatable, Reads, dataAccess},
	"KVS.List":     {leader, repeatable, Reads, dataAccess},
	"KVS.ListKeys": {leader, repeatable, Reads, dataAccess},
	"Txn.Apply":    {leader, once, Writes, dataAccess},
	"Txn.Read":     {leader, repeatable, Reads, dataAccess},

	"Session.Apply":        {leader, once, Writes, dataAccess},
	"Session.Renew":        {leader, repeatable, Writes, dataAccess},
	"Session.Get":          {leader, repeatable, Reads, dataAccess},
	"Session.List":         {leader, repeatable, Reads, dataAccess},
	"Session.NodeSessions": {leader, repeatable, Reads, dataAccess},

	"PreparedQuery.Apply":   {leader, once, Writes, dataAccess},
	"PreparedQuery.Get":     {leader, repeatable, Reads, dataAccess},
	"PreparedQuery.List":    {leader, repeatable, Reads, dataAccess},
	"PreparedQuery.Explain": {leader, repeatable, Reads, dataAccess},
	"PreparedQuery.Execute": {leader, repeatable, Reads, dataAccess},
	// A server asks another datacenter to run a query.
	"PreparedQuery.ExecuteRemote": {leader, repeatable, Reads, AllowServers},

	"Coordinate.Update":          {leader, repeatable, Writes, dataAccess},
	"Coordinate.ListDatacenters": {anyServer, repeatable, Reads, dataAccess},
	"Coordinate.ListNodes":       {leader, repeatable, Reads, dataAccess},
	"Coordinate.Node":            {leader, repeatable, Reads, dataAccess},

	// The rows in agent/server/access say what the caller's token must permit. If the first
	// management token exists, a call with the same secret returns it.
	"ACL.BootstrapTokens":   {leader, repeatable, Writes, dataAccess},
	"ACL.TokensUsed":        {leader, repeatable, Uncounted, AllowServers},
	"ACL.TokenSet":          {leader, once, Writes, dataAccess},
	"ACL.TokenClone":        {leader, once, Writes, dataAccess},
	"ACL.TokenDelete":       {leader, once, Writes, dataAccess},
	"ACL.TokenRead":         {leader, repeatable, Uncounted, dataAccess},
	"ACL.TokenList":         {leader, repeatable, Reads, dataAccess},
	"ACL.TokenBatchRead":    {leader, repeatable, Reads, dataAccess},
	"ACL.PolicySet":         {leader, once, Writes, dataAccess},
	"ACL.PolicyDelete":      {leader, once, Writes, dataAccess},
	"ACL.PolicyRead":        {leader, repeatable, Reads, dataAccess},
	"ACL.PolicyList":        {leader, repeatable, Reads, dataAccess},
	"ACL.PolicyBatchRead":   {leader, repeatable, Reads, dataAccess},
	"ACL.PolicyResolve":     {leader, repeatable, Uncounted, dataAccess},
	"ACL.RoleSet":           {leader, once, Writes, dataAccess},
	"ACL.RoleDelete":        {leader, once, Writes, dataAccess},
	"ACL.RoleRead":          {leader, repeatable, Reads, dataAccess},
	"ACL.RoleList":          {leader, repeatable, Reads, dataAccess},
	"ACL.RoleBatchRead":     {leader, repeatable, Reads, dataAccess},
	"ACL.RoleResolve":       {leader, repeatable, Uncounted, dataAccess},
	"ACL.AuthMethodSet":     {leader, repeatable, Writes, dataAccess},
	"ACL.AuthMethodDelete":  {leader, once, Writes, dataAccess},
	"ACL.AuthMethodRead":    {leader, repeatable, Reads, dataAccess},
	"ACL.AuthMethodList":    {leader, repeatable, Reads, dataAccess},
	"ACL.BindingRuleSet":    {leader, once, Writes, dataAccess},
	"ACL.BindingRuleDelete": {leader, once, Writes, dataAccess},
	"ACL.BindingRuleRead":   {leader, repeatable, Reads, dataAccess},
	"ACL.BindingRuleList":   {leader, repeatable, Reads, dataAccess},
	"ACL.Permitted":         {leader, repeatable, Reads, dataAccess},
	"ACL.Authorize":         {anyServer, repeatable, Reads, dataAccess},
	"ACL.ReplicationStatus": {leader, repeatable, Reads, dataAccess},
	// A login needs no token. The credential in the request says who the caller is.
	// The legacy API for tokens. Only a leader that runs Consul answers.
	"ACL.Apply":     {anyServer, once, Writes, dataAccess},
	"ACL.Get":       {anyServer, repeatable, Reads, dataAccess},
	"ACL.List":      {anyServer, repeatable, Reads, dataAccess},
	"ACL.GetPolicy": {anyServer, repeatable, Uncounted, dataAccess},

	"ACL.Login":        {leader, once, Writes, dataAccess},
	"ACL.Logout":       {leader, once, Writes, dataAccess},
	"ACL.RenewLogin":   {leader, repeatable, Uncounted, dataAccess},
	"ACL.OIDCAuthURL":  {leader, repeatable, Reads, dataAccess},
	"ACL.OIDCCallback": {leader, once, Writes, dataAccess},

	"ConnectCA.Roots": {leader, repeatable, Uncounted, dataAccess},

	"Takeover.Kept":   {leader, repeatable, Reads, dataAccess},
	"Takeover.Finish": {leader, repeatable, Writes, operatorAccess},

	// The data of Consul's service mesh. Lictor only keeps it, and only a leader that runs Consul changes it.
	"ConfigEntry.Get":                  {leader, repeatable, Reads, dataAccess},
	"ConfigEntry.List":                 {leader, repeatable, Reads, dataAccess},
	"ConfigEntry.ListAll":              {leader, repeatable, Reads, AllowServers},
	"Intention.Get":                    {leader, repeatable, Reads, dataAccess},
	"Intention.List":                   {leader, repeatable, Reads, dataAccess},
	"Intention.Match":                  {leader, repeatable, Reads, dataAccess},
	"Intention.Check":                  {leader, repeatable, Reads, dataAccess},
	"ConnectCA.ConfigurationGet":       {leader, repeatable, Reads, dataAccess},
	"ConfigEntry.Apply":                {anyServer, once, Writes, dataAccess},
	"ConfigEntry.Delete":               {anyServer, once, Writes, dataAccess},
	"ConfigEntry.ResolveServiceConfig": {anyServer, repeatable, Reads, dataAccess},
	"Intention.Apply":                  {anyServer, once, Writes, dataAccess},

	// Agents ask for the certificates of services, and client agents with auto_encrypt for
	// their own. The method checks the names in the request. The first certificate of such a
	// client agent comes from AutoEncrypt.Sign.
	"ConnectCA.Sign":   {anyServer, repeatable, Uncounted, AllowAgents},
	"AutoEncrypt.Sign": {anyServer, repeatable, Uncounted, AllowJoining},
	// A new client agent proves with a token who it is.
	"AutoConfig.InitialConfiguration": {anyServer, repeatable, Uncounted, AllowJoining},

	// A new agent has no certificate yet, and an agent that was off has one that has
	// expired. Both prove who they are in the request. A server forwards Authority.Join to
	// the leader.
	"Authority.Join":  {leader, repeatable, Uncounted, AllowJoining | AllowServer},
	"Authority.Renew": {anyServer, repeatable, Uncounted, AllowJoining},
	// Client agents may not make join tokens: a token for a server would give them the
	// rights of one.
	"Authority.CreateToken": {leader, once, Uncounted, AllowServer | AllowCLI},
	"Authority.RevokeToken": {leader, repeatable, Uncounted, AllowServer | AllowCLI},
	"Authority.Revoke":      {leader, repeatable, Uncounted, AllowServer | AllowCLI},
	"Authority.ListTokens":  {leader, repeatable, Uncounted, AllowServer | AllowCLI},
	"Authority.Key":         {anyServer, repeatable, Uncounted, AllowServer},
	"Authority.UseCA":       {leader, repeatable, Uncounted, AllowServer},
	"Authority.RotateCA":    {leader, once, Uncounted, AllowServer | AllowCLI},
	"Authority.DropOldCAs":  {leader, repeatable, Uncounted, AllowServer | AllowCLI},

	// Every agent follows the plan of its datacenter. An agent without a certificate gets one with
	// Secure.Adopt, while the plan changes, and so does one whose certificate names no role. A server of another datacenter gets the gossip key with
	// Secure.WANKeys. Secure.Set checks who may lower the encryption.
	"Secure.Plan":    {leader, repeatable, Uncounted, AllowAgents | AllowUnasked},
	"Secure.Confirm": {leader, repeatable, Uncounted, AllowAgents},
	"Secure.Adopt":   {anyServer, repeatable, Uncounted, AllowJoining | AllowAgents},
	"Secure.WANKeys": {anyServer, repeatable, Uncounted, AllowJoining},
	"Secure.Set":     {leader, repeatable, Uncounted, operatorAccess},
	"Secure.Status":  {leader, repeatable, Uncounted, operatorAccess},
	// The gossip key is given only to callers with a certificate that have a gossip key already.
	"Secure.GossipKey":  {anyServer, repeatable, Uncounted, AllowAgents | AllowRemoteServer},
	"Secure.KeyPhase":   {leader, repeatable, Uncounted, AllowServers},
	"Secure.RotateKeys": {leader, once, Uncounted, AllowAgents | AllowCLI},
	"Secure.Evict":      {leader, repeatable, Uncounted, AllowServer | AllowCLI},

	"Operator.RaftGetConfiguration":      {leader, repeatable, Reads, dataAccess},
	"Operator.RaftRemovePeerByAddress":   {leader, once, Uncounted, dataAccess},
	"Operator.RaftRemovePeerByID":        {leader, once, Uncounted, dataAccess},
	"Operator.ForceLeave":                {leader, once, Uncounted, dataAccess},
	"Operator.TransferLeader":            {leader, once, Uncounted, dataAccess},
	"Operator.AutopilotGetConfiguration": {leader, repeatable, Reads, dataAccess},
	"Operator.AutopilotSetConfiguration": {leader, once, Writes, dataAccess},
	"Operator.ServerHealth":              {leader, repeatable, Reads, dataAccess},
	"Operator.AutopilotState":            {leader, repeatable, Reads, dataAccess},
	"Operator.Usage":                     {leader, repeatable, Reads, dataAccess},
	"Operator.AreaApply":                 {leader, once, Writes, dataAccess},
	"Operator.AreaList":                  {leader, repeatable, Reads, dataAccess},
	"Operator.AreaMembers":               {anyServer, repeatable, Reads, dataAccess},
	"Operator.AreaJoin":                  {anyServer, repeatable, Writes, dataAccess},
	"Operator.AreaTryTLS":                {anyServer, repeatable, Uncounted, AllowServer},
	// This one changes nothing, and is useful if the API of no agent can be reached.
	"Operator.EncryptionStatus":     {anyServer, repeatable, Reads, operatorAccess},
	"Operator.EncryptionStatements": {anyServer, repeatable, Uncounted, AllowAgents},
	"Operator.VerifyEncryption":     {anyServer, repeatable, Reads, operatorAccess},
}

// Access is a set of classes of callers. If verify_incoming is off, callers have no
// certificate. A caller then counts as an agent if its address is that of an agent in
// gossip.
type Access uint8

// Classes of callers.
const (
	AllowNobody       Access = 1 << iota // no verified certificate, or one that names no role
	AllowClient                          // client agents of this datacenter
	AllowCLI                             // holders of an operator's certificate
	AllowServer                          // servers of this datacenter
	AllowRemoteServer                    // servers of other datacenters
	// AllowJoining means everybody who connects with the first byte for agents that join.
	// Such a connection belongs to no other class, whatever certificate the caller has.
	AllowJoining
	// AllowUnasked means callers that the settings do not ask who they are: see rpc.Peer. They belong
	// to the classes above, too, if gossip knows their address. It does not for an agent behind NAT
	// or with a second address.
	AllowUnasked
)

// Common sets of classes.
const (
	// AllowAll permits every peer that completes the handshake. With verify_incoming,
	// these are the peers with a certificate that our CA signed.
	AllowAll = AllowNobody | AllowClient | AllowCLI | AllowServer | AllowRemoteServer
	// AllowAgents permits identified agents of this datacenter.
	AllowAgents = AllowClient | AllowServer
	// AllowServers permits servers of this and of other datacenters.
	AllowServers = AllowServer | AllowRemoteServer

	// dataAccess is for methods that read or write the state, such as the catalog and the
	// key-value store. Client agents call them for themselves and for the users of their
	// HTTP API. Servers, also of other datacenters, call them to forward requests.
	dataAccess = AllowAgents | AllowRemoteServer | AllowUnasked
	// operatorAccess is for identified agents and the holders of an operator's certificate.
	operatorAccess = AllowAgents | AllowRemoteServer | AllowCLI
)

var accessNames = []struct {
	class Access
	name  string
}{
	{AllowNobody, "nobody"},
	{AllowClient, "client"},
	{AllowCLI, "cli"},
	{AllowServer, "server"},
	{AllowRemoteServer, "remote server"},
	{AllowJoining, "joining agent"},
	{AllowUnasked, "anybody if nothing is verified"},
}

// String lists the classes in the set, for logs and errors.
func (a Access) String() string {
	var names []string
	for _, n := range accessNames {
		if a&n.class != 0 {
			names = append(names, n.name)
		}
	}
	if len(names) == 0 {
		return "none"
	}
	return strings.Join(names, ", ")
}
