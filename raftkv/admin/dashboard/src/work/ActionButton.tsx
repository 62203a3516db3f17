// A button for an action that requires a permission.

interface Props {
  /** Why the action is denied; empty if it is allowed. */
  barred: string;
  label?: string;
  act(): void;
  children: React.ReactNode;
}

export function ActionButton({ barred, label, act, children }: Props) {
  return (
    <button
      type="button"
      aria-label={label && (barred ? `${label}: ${barred}` : label)}
      aria-disabled={barred !== ""}
      title={barred || undefined}
      onClick={() => barred === "" && act()}
    >
      {children}
    </button>
  );
}
