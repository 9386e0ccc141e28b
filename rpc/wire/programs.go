package wire

import (
	"slices"
	"strings"
)

// OnlyLictors reports whether only this program has a method.
func OnlyLictors(method string) bool {
	switch method {
	case "Catalog.AddressOwners", "Health.Failing", "Operator.ForceLeave",
		"ACL.TokensUsed", "ACL.Observed", "ACL.Report", "ACL.Permitted", "ACL.RenewLogin", "ACL.OIDCAuthURL", "ACL.OIDCCallback":
		return true
	}
	return OwnFeature(method)
}

// OwnFeature reports whether a method belongs to a feature that Consul does not have. Such features wait for the end of
// the takeover.
func OwnFeature(method string) bool {
	return slices.ContainsFunc([]string{"Authority.", "Secure.", "Takeover.", "Operator.Area", "Operator.Encryption", "Operator.VerifyEncryption"},
		func(prefix string) bool { return strings.HasPrefix(method, prefix) })
}

// OwnChange reports whether operators change with a method what only this program has.
func OwnChange(method string) bool {
	switch method {
	case "Authority.CreateToken", "Authority.RevokeToken", "Authority.Revoke", "Authority.UseCA", "Authority.RotateCA", "Authority.DropOldCAs",
		"Secure.Set", "Secure.Evict", "Operator.AreaApply":
		return true
	}
	return false
}
