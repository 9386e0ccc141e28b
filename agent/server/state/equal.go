package state

import (
	"maps"
	"slices"

	"lictor/rpc/wire"
)

// The functions in this file compare two objects without their Raft indexes. A write of an
// equal object changes nothing and wakes nobody. The family leaves some fields out of the
// comparison, and tells a nil map or slice from an empty one. By the rules of format 1, all
// fields count, and nil equals empty.

func samePtr[T comparable](a, b *T) bool {
	return a == b || a != nil && b != nil && *a == *b
}

func sameMap[M ~map[string]V, V comparable](w *Write, a, b M) bool {
	return (w.format1 || (a == nil) == (b == nil)) && maps.Equal(a, b)
}

func sameList(w *Write, a, b []string) bool {
	return (w.format1 || (a == nil) == (b == nil)) && slices.Equal(a, b)
}

func (w *Write) sameNode(a, b *wire.Node) bool {
	if w.format1 && (a.Node != b.Node || !samePtr(a.Locality, b.Locality)) {
		return false
	}
	return a.ID == b.ID && fold(a.Node) == fold(b.Node) && a.Address == b.Address && a.Datacenter == b.Datacenter &&
		a.Partition == b.Partition && a.PeerName == b.PeerName &&
		sameMap(w, a.TaggedAddresses, b.TaggedAddresses) && sameMap(w, a.Meta, b.Meta)
}

func (w *Write) sameService(a, b *wire.NodeService) bool {
	if w.format1 && (a.SocketPath != b.SocketPath || !samePtr(a.Locality, b.Locality)) {
		return false
	}
	mesh, other := a.MeshSettings, b.MeshSettings
	if !w.format1 { // format 1 stored settings without content
		mesh, other = mesh.Normal(), other.Normal()
	}
	return a.Kind == b.Kind && a.ID == b.ID && a.Service == b.Service && sameList(w, a.Tags, b.Tags) &&
		a.Address == b.Address && sameMap(w, a.TaggedAddresses, b.TaggedAddresses) && sameMap(w, a.Meta, b.Meta) &&
		a.Port == b.Port && samePtr(a.Weights, b.Weights) && a.EnableTagOverride == b.EnableTagOverride &&
		a.PeerName == b.PeerName && mesh.Equal(other)
}

func (w *Write) sameCheck(a, b *wire.HealthCheck) bool {
	if w.format1 && (a.Type != b.Type || a.Interval != b.Interval || a.Timeout != b.Timeout || a.ExposedPort != b.ExposedPort) {
		return false
	}
	return a.Node == b.Node && a.CheckID == b.CheckID && a.Name == b.Name && a.Status == b.Status &&
		a.Notes == b.Notes && a.Output == b.Output && a.ServiceID == b.ServiceID && a.ServiceName == b.ServiceName &&
		sameList(w, a.ServiceTags, b.ServiceTags) && a.PeerName == b.PeerName && sameDefinition(&a.Definition, &b.Definition)
}

func sameDefinition(a, b *wire.HealthCheckDefinition) bool {
	return a.HTTP == b.HTTP && a.TLSServerName == b.TLSServerName && a.TLSSkipVerify == b.TLSSkipVerify &&
		maps.EqualFunc(a.Header, b.Header, slices.Equal) && a.Method == b.Method && a.Body == b.Body &&
		a.DisableRedirects == b.DisableRedirects && a.TCP == b.TCP && a.TCPUseTLS == b.TCPUseTLS && a.UDP == b.UDP &&
		a.H2PING == b.H2PING && a.H2PingUseTLS == b.H2PingUseTLS && a.OSService == b.OSService && a.GRPC == b.GRPC &&
		a.GRPCUseTLS == b.GRPCUseTLS && a.Interval == b.Interval && a.Timeout == b.Timeout &&
		a.DeregisterCriticalServiceAfter == b.DeregisterCriticalServiceAfter && a.OutputMaxSize == b.OutputMaxSize &&
		slices.Equal(a.ScriptArgs, b.ScriptArgs) && a.DockerContainerID == b.DockerContainerID && a.Shell == b.Shell &&
		a.AliasNode == b.AliasNode && a.AliasService == b.AliasService && a.SessionName == b.SessionName && a.TTL == b.TTL
}
