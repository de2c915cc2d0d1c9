import type { JSX } from "preact";
import { api } from "../api/routes";
import type { Setting } from "../api/types";
import { Choice, PageHead, Prose } from "../components/basics";
import { ChangeButton } from "../components/forms";
import { NodeLink } from "../components/links";
import { Panel } from "../components/Panel";
import { Table } from "../components/Table";
import { NONE, count } from "../core/format";
import type { Route } from "../core/route";
import { usePoll } from "../hooks/poll";
import { navigate } from "../hooks/route";
import { useSession } from "../hooks/session";

function Edit({ setting: { key, value, meaning } }: { setting: Setting }): JSX.Element {
  return (
    <ChangeButton verb="Change" title={`Change ${key}`} apply={(field) => api.setSetting(key, field("value"))}>
      <p class="muted">
        <Prose text={meaning} />
      </p>
      <label>
        Value
        <input name="value" defaultValue={value} autocomplete="off" spellcheck={false} />
      </label>
    </ChangeButton>
  );
}

function Users(): JSX.Element {
  const source = usePoll(api.users());
  const limit = (value: number | null) => (value === null ? "None" : count(value));
  return (
    <>
      <Panel title="Users" source={source}>
        {({ users }) => (
          <Table
            name="Users"
            rows={users}
            empty="No users are defined."
            columns={[
              ["User", (user) => <code>{user.name}</code>],
              ["Roles", (user) => user.roles.join(", ") || NONE, "prose"],
              ["Rate limit", (user) => limit(user.rate_max), "number"],
              ["Connection limit", (user) => limit(user.connections_max), "number"],
            ]}
          />
        )}
      </Panel>
      <Panel title="Roles" source={source}>
        {({ roles }) => (
          <Table
            name="Roles"
            rows={roles}
            empty="No roles are defined."
            columns={[
              ["Role", (role) => <code>{role.name}</code>],
              ["Rights", (role) => role.rights.map((right, index) => <p key={index}>{right.description}</p>), "prose"],
            ]}
          />
        )}
      </Panel>
    </>
  );
}

function ClusterSettings(): JSX.Element {
  const { may_admin } = useSession();
  return (
    <Panel title="Cluster settings" source={usePoll(api.config())}>
      {({ settings }) => (
        <>
          {!may_admin && (
            <p class="muted">
              <Prose text="Changes need `auth` to be on, and the right `admin`." />
            </p>
          )}
          <Table
            name="Cluster settings"
            rows={settings}
            id={(setting) => setting.key}
            empty="Cluster settings need a placement leader."
            columns={[
              ["Setting", (setting) => <code>{setting.key}</code>],
              ["Value", (setting) => <b>{setting.value}</b>],
              [
                "Meaning",
                (setting) => (
                  <span class="muted">
                    <Prose text={setting.meaning} />
                  </span>
                ),
                "prose",
              ],
              [
                "Action",
                (setting) =>
                  may_admin && setting.editable ? <Edit setting={setting} /> : <small class="muted">Read-only</small>,
              ],
            ]}
          />
        </>
      )}
    </Panel>
  );
}

function NodeSettings({ store }: { store?: string }): JSX.Element {
  return (
    <Panel title="Node settings" source={usePoll(api.config(store))}>
      {(config) => (
        <>
          <p class="muted">
            The flags and file of <NodeLink id={config.store} />, with defaults applied.
          </p>
          <Table
            name="Node settings"
            rows={config.node_settings}
            empty="The node has not reported its settings."
            columns={[
              ["Setting", (setting) => <code>{setting.key}</code>],
              ["Value", (setting) => <code>{setting.value}</code>, "prose"],
            ]}
          />
        </>
      )}
    </Panel>
  );
}

export function Settings({ query }: Route): JSX.Element {
  const { store, tab = store ? "node" : "cluster" } = Object.fromEntries(query);
  return (
    <>
      <PageHead title="Settings" about="How the cluster and its nodes are configured, and who may use them.">
        <Choice
          name="Section"
          options={{ cluster: "Cluster", node: "Node", users: "Users" }}
          value={tab}
          onChange={(tab) => navigate("settings", { tab, store })}
        />
      </PageHead>
      {tab === "users" ? <Users /> : tab === "node" ? <NodeSettings store={store} /> : <ClusterSettings />}
    </>
  );
}
