package wire

// Verbs of node, service and check operations in a transaction.
const (
	VerbGet       = "get"
	VerbSet       = "set"
	VerbCAS       = "cas"
	VerbDelete    = "delete"
	VerbDeleteCAS = "delete-cas"
)

// TxnOp is one operation of a transaction. Exactly one field is set.
type TxnOp struct {
	KV      *TxnKVOp      `json:",omitempty"`
	Node    *TxnNodeOp    `json:",omitempty"`
	Service *TxnServiceOp `json:",omitempty"`
	Check   *TxnCheckOp   `json:",omitempty"`
	Session *TxnSessionOp `json:",omitempty"`
}

// TxnKVOp is an operation on the key-value store. The verbs cas, delete-cas and check-index compare
// DirEnt.ModifyIndex with that of the stored entry. check-session compares DirEnt.Session.
type TxnKVOp struct {
	Verb   KVOp
	DirEnt DirEntry
}

// TxnNodeOp is an operation on a node.
type TxnNodeOp struct {
	Verb string
	Node Node
}

// TxnServiceOp is an operation on a service of a node.
type TxnServiceOp struct {
	Verb    string
	Node    string
	Service NodeService
}

// TxnCheckOp is an operation on a check.
type TxnCheckOp struct {
	Verb  string
	Check HealthCheck
	Exact bool `json:"-" codec:",omitempty"` // see RegisterRequest.ExactChecks
}

// TxnSessionOp is an operation on a session. The only verb is delete.
type TxnSessionOp struct {
	Verb    string
	Session Session
}

// TxnRequest is the request of Txn.Apply.
type TxnRequest struct {
	Datacenter string
	Ops        []*TxnOp
	WriteRequest
}

// TxnReadRequest is the request of Txn.Read. It has only operations that read.
type TxnReadRequest struct {
	Datacenter string
	Ops        []*TxnOp
	QueryOptions
}

// TxnResult is the result of one operation. After a write of a key, the entry in KV has no Value.
type TxnResult struct {
	KV      *DirEntry    `json:",omitempty"`
	Node    *Node        `json:",omitempty"`
	Service *NodeService `json:",omitempty"`
	Check   *HealthCheck `json:",omitempty"`
}

// TxnError says which operation failed, and why.
type TxnError struct {
	OpIndex int
	What    string
}

// TxnResponse is the reply of Txn.Apply. If there are errors, nothing was done.
type TxnResponse struct {
	Results []*TxnResult
	Errors  []*TxnError
}

// TxnReadResponse is the reply of Txn.Read.
type TxnReadResponse struct {
	TxnResponse
	QueryMeta
}
