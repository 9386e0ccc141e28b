package consensus

// OpenConns returns the number of Raft connections.
func (n *Node) OpenConns() int {
	n.streams.mu.Lock()
	defer n.streams.mu.Unlock()
	return len(n.streams.open)
}
