package state

import (
	"maps"
	"reflect"
	"slices"

	"lictor/rpc/wire"
)

// The functions in this file compare two objects without their Raft indexes. A write of an equal object changes nothing
// and wakes no reader.
//
// The same... functions follow Consul: they ignore some fields, and distinguish a nil map or slice from an empty one.
// The similar... functions treat nil and empty as equal. They are the part of the comparison that format 1 shares.

func samePtr[T comparable](a, b *T) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a == b || *a == *b
}

func sameNode(a, b *wire.Node) bool {
	return similarNode(a, b) && (a.TaggedAddresses == nil) == (b.TaggedAddresses == nil) && (a.Meta == nil) == (b.Meta == nil)
}

func similarNode(a, b *wire.Node) bool {
	return a.ID == b.ID && fold(a.Node) == fold(b.Node) && a.Address == b.Address && a.Datacenter == b.Datacenter &&
		a.Partition == b.Partition && a.PeerName == b.PeerName &&
		maps.Equal(a.TaggedAddresses, b.TaggedAddresses) && maps.Equal(a.Meta, b.Meta)
}

// sameService normalizes the mesh settings first, because format 1 has stored empty settings where format 2 stores none.
func sameService(a, b *wire.NodeService) bool {
	return similarService(a, b) && a.MeshSettings.Normal().Equal(b.MeshSettings.Normal()) &&
		(a.Tags == nil) == (b.Tags == nil) && (a.TaggedAddresses == nil) == (b.TaggedAddresses == nil) && (a.Meta == nil) == (b.Meta == nil)
}

func similarService(a, b *wire.NodeService) bool {
	return a.Kind == b.Kind && a.ID == b.ID && a.Service == b.Service && slices.Equal(a.Tags, b.Tags) &&
		a.Address == b.Address && maps.Equal(a.TaggedAddresses, b.TaggedAddresses) && maps.Equal(a.Meta, b.Meta) &&
		a.Port == b.Port && samePtr(a.Weights, b.Weights) && a.EnableTagOverride == b.EnableTagOverride && a.PeerName == b.PeerName
}

// identicalCheck is like sameCheck, and also distinguishes nil from empty in the definition.
func identicalCheck(a, b *wire.HealthCheck) bool {
	return sameCheck(a, b) && reflect.DeepEqual(a.Definition.Header, b.Definition.Header) &&
		(a.Definition.ScriptArgs == nil) == (b.Definition.ScriptArgs == nil)
}

func sameCheck(a, b *wire.HealthCheck) bool {
	return similarCheck(a, b) && (a.ServiceTags == nil) == (b.ServiceTags == nil)
}

func similarCheck(a, b *wire.HealthCheck) bool {
	return a.Node == b.Node && a.CheckID == b.CheckID && a.Name == b.Name && a.Status == b.Status &&
		a.Notes == b.Notes && a.Output == b.Output && a.ServiceID == b.ServiceID && a.ServiceName == b.ServiceName &&
		slices.Equal(a.ServiceTags, b.ServiceTags) && a.PeerName == b.PeerName && sameDefinition(&a.Definition, &b.Definition)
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
