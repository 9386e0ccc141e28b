// Package encryption tells an operator how far a cluster has come with encrypting its
// traffic. Each agent announces its settings in a gossip tag (Summary) and sends a detailed
// report when it is asked (Encode). A Gatherer asks all agents, and Judge says what the
// reports mean for the cluster.
//
// A cluster goes up one posture (tlsutil.Posture) at a time: plain, ready, sending, strict. It does so separately for the gossip of
// each pool and for RPC. Each of these sequences is called a ladder.
//
// A row (wire.EncryptionRow) has what is known about one agent: its report, or else its gossip tag. A row without a node name
// stands for a datacenter that could not be asked. Damage is traffic that fails now because the settings of agents do not match. A
// fault is a failed exchange with a peer that an agent has recorded. A tag lags if it may be hours out of date, as the tags of client
// agents in a large pool do (see members.TagsMayLag).
//
// Tags and reports are what agents say about themselves. Anybody who holds the gossip key, or who can send plaintext to an agent
// that accepts it, can forge them. So this package limits and validates what it reads, and never makes authorization decisions.
//
// The package also judges the steps of "lictor secure". Readiness lists the obstacles before a change begins. JudgeStep says when the
// cluster may take the next step, based on what the agents have confirmed to the leader.
package encryption
