// The `/device` page, where the user confirms a `socialweb-computer login` command.

import { type DeviceLogin, type Session, gateway } from "../api/gateway";
import { Action } from "../core/action";
import { type View, h } from "../core/dom";
import { formatAge } from "../core/format";
import { setTitle } from "../core/router";
import { Button, Field, Form, bind } from "../ui/controls";
import { Empty, ErrorNotice, Notice } from "../ui/display";

export function createDevicePage(session: Session, switchAccount: () => void): View {
  const form = { code: new URLSearchParams(location.search).get("code") ?? "" };
  const accountName = session.handle ?? session.name ?? session.did;
  const action = new Action();
  let step: View = enterCode;

  function lookUp() {
    action.run(async () => {
      const login = await gateway.getDeviceLogin(form.code);
      step = () => confirm(login);
    });
  }

  function enterCode() {
    return (
      <div key="code">
        <Form onSubmit={lookUp}>
          <header>
            <h1>Command-line login</h1>
            <p class="muted">Enter the code from your terminal to log in as {accountName}.</p>
          </header>
          <Field id="code" label="Code" placeholder="XXXX-XXXX" required {...bind(form, "code")} />
          <ErrorNotice error={action.error} />
          <footer class="row end">
            <Button onclick={switchAccount}>Use another account</Button>
            <Button type="submit" variant="primary" busy={action.busy}>
              Continue
            </Button>
          </footer>
        </Form>
      </div>
    );
  }

  function confirm({ userCode, address, createdAt }: DeviceLogin) {
    const decide = ({ approve }: { approve: boolean }) =>
      action.run(async () => {
        await gateway.approveDeviceLogin({ userCode, approve });
        step = () => <Outcome approved={approve} />;
      });
    // A different key keeps the focus from passing from Continue to Approve.
    return (
      <div key="confirm">
        <Form onSubmit={() => decide({ approve: true })}>
          <header>
            <h1>Approve this login?</h1>
            <p class="muted">Check that your terminal shows the same code.</p>
          </header>
          <p class="device-code">{userCode}</p>
          <p>
            A terminal at <strong>{address}</strong> asked {formatAge(createdAt)} ago for full access to the clusters of{" "}
            <strong>{accountName}</strong>.
          </p>
          <Notice tone="warning">If you did not run the login command yourself, decline.</Notice>
          <ErrorNotice error={action.error} />
          <footer class="row end">
            <Button onclick={() => decide({ approve: false })}>Decline</Button>
            <Button type="submit" variant="primary" busy={action.busy}>
              Approve
            </Button>
          </footer>
        </Form>
      </div>
    );
  }

  setTitle("Command-line login");
  if (form.code) lookUp();
  return () => <div class="card device">{step()}</div>;
}

function Outcome({ approved }: { approved: boolean }) {
  return (
    <Empty
      icon={approved ? "check" : "close"}
      title={approved ? "Login approved" : "Login declined"}
      action={
        <a class="button" href="/">
          View your clusters
        </a>
      }
    >
      {approved ? "You can close this page and return to your terminal." : "The terminal was not given access."}
    </Empty>
  );
}
