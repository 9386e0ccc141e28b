package acl

import (
	"cmp"
	"flag"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
)

func aclRoles() *aclKind[api.ACLRole, *api.ACLRole] {
	return &aclKind[api.ACLRole, *api.ACLRole]{
		subcommand: "role", noun: "a role",
		idFlag: "id",
		id:     func(r *api.ACLRole) string { return r.ID },
		create: (*api.ACL).RoleCreate, update: (*api.ACL).RoleUpdate, read: (*api.ACL).RoleRead, readByName: (*api.ACL).RoleReadByName,
		remove: (*api.ACL).RoleDelete, list: (*api.ACL).RoleList,
		define: defineRole, required: []string{"name"},
		fixedFields: func(r *api.ACLRole) *api.ACLRole { return &api.ACLRole{ID: r.ID, Name: r.Name} },
		describe:    describeRole, heading: "Name",
		about:       "A role is a set of policies and identities that many tokens can share.",
		aboutUpdate: "New policies and identities are added to the role's existing ones. With -no-merge, they replace all of them.",
		example:     "-name=ops -policy-name=kv-read -policy-name=services-read",
	}
}

func defineRole(fs *flag.FlagSet, action aclAction) aclChange[api.ACLRole] {
	name := fs.String("name", "", "`name` of the role."+renameHelp(action))
	description := fs.String("description", "", "Free-form `text` that describes the role.")
	var granted, appended, replacing rightsFlags
	const noPrefix = ""
	granted.register(fs, ofRole, noPrefix, noPrefix, "Give the role")
	if action == forUpdate {
		appended.registerTemplates(fs, "append-", "Also give the role")
		replacing.registerTemplates(fs, "replace-", "Instead of its current templates, give the role")
	}
	vars := registerVar(fs)
	return func(in *cli.Invocation, r *api.ACLRole) error {
		r.Name = cmp.Or(*name, r.Name)
		cli.SetIfGiven(in, "description", &r.Description, *description)
		rights, err := rightsFrom(in, *vars, &replacing, &granted, &appended)
		if err != nil {
			return err
		}
		all := roleRights(r).with(rights[0], replaceExisting).with(rights[1], keepExisting).with(rights[2], keepExisting)
		r.Policies, r.ServiceIdentities, r.NodeIdentities, r.TemplatedPolicies = all.policies, all.services, all.nodes, all.templates
		if action == forCreate && all.empty() {
			return errNoRights
		}
		return nil
	}
}

func describeRole(d *description, r *api.ACLRole) {
	d.width = 14
	d.row("ID", r.ID)
	d.row("Name", r.Name)
	d.row("Description", r.Description)
	d.metadata(r.Hash, r.CreateIndex, r.ModifyIndex)
	d.rights(roleRights(r))
}
