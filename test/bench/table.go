package main

// table has the scenes whose rows are compared with the peer's. Each scene is in the file of its subject, with its data and operations.
var table = []scene{
	idleScene, threeServersScene, kvScene, catalogScene, sessionsScene, aclScene, agentScene,
	checksScene("http-checks", httpCheck), checksScene("tcp-checks", tcpCheck),
	keyWatchersScene, serviceWatchersScene, ownTokensScene,
}

var idleScene = scene{name: "idle", sizes: []int{3}, servers: 3, rows: []row{
	{name: "a second of the leader", gauge: idleCPU(theServer)},
	{name: "a second of a follower", gauge: idleCPU((*cluster).follower)},
	{name: "a second of the client", gauge: idleCPU(theClient)},
	memoryRow("memory of the leader", theServer),
	memoryRow("memory of a follower", (*cluster).follower),
	clientMemory,
}}

var threeServersScene = scene{name: "three-servers", sizes: []int{100}, servers: 3, load: loadKeys, rows: []row{
	{name: "KV put", op: writeKey},
	{name: "KV put, one caller", op: writeKey, serial: true},
	{name: "KV put of 400 kB", op: writeLarge},
	{name: "KV get ?consistent", op: get("/v1/kv/app/ready?consistent"), serial: true},
	{name: "txn of 32 writes", op: writeTxn},
	{name: "session create, destroy", op: sessionComesAndGoes},
	{name: "token create, delete", op: tokenComesAndGoes},
	{name: "catalog register, deregister", op: nodeComesAndGoes},
	{name: "autopilot health", op: call(manage(request{path: "/v1/operator/autopilot/health"}))},
	{name: "keyring list", op: call(manage(request{path: "/v1/operator/keyring"})), most: 3},
}}

var (
	theServer = (*cluster).server
	theClient = (*cluster).client

	serverMemory = memoryRow("memory of the server", theServer)
	clientMemory = memoryRow("memory of the client", theClient)
)

// lastRows end a scene with data, because they replace the server's process. Saving a snapshot ends the starts from the log.
func lastRows(path string) []row {
	return []row{
		memoryRow("memory of the server after all rows", theServer),
		memoryRow("memory of the client after all rows", theClient),
		restart("server start from the log", theServer, path),
		{name: "snapshot save", op: saveSnapshot, most: 1, bulk: true},
		{name: "snapshot restore", prepare: saveSnapshot, op: each(restoreSnapshot), once: true, bulk: true},
		restart("server start from a snapshot", theServer, path).after(func(c *cluster) error { return saveSnapshot(c, 0) }),
	}
}

// after returns the row with a start.
func (r row) after(start func(*cluster) error) row {
	r.start = start
	return r
}

// restart is a row for the start of an agent that was killed, until it serves a read.
func restart(name string, which func(*cluster) *agent, path string) row {
	return row{
		name: name, once: true, bulk: true,
		prepare: func(c *cluster, _ int) error { which(c).kill(); return nil },
		op: func(c *cluster, _ int) error {
			if err := c.launch(which(c)); err != nil {
				return err
			}
			before := c.received.Load()
			defer c.received.Store(before) // the number of attempts differs
			return c.eventually("the agent", func() error { return c.send(request{agent: which(c), path: path + "?consistent"}) })
		},
	}
}

func saveSnapshot(c *cluster, _ int) error {
	reply, err := c.do(manage(request{agent: c.server(), path: "/v1/snapshot", keep: true}))
	c.remember("snapshot", string(reply.body))
	return err
}

func restoreSnapshot(c *cluster, _ int) request {
	return manage(request{agent: c.server(), method: "PUT", path: "/v1/snapshot", body: []byte(c.recall("snapshot"))})
}
