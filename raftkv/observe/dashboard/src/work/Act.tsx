// A button for something that not everybody may do.

interface Props {
  /** Why the user may not; empty where he may. */
  barred: string;
  label?: string;
  act(): void;
  children: React.ReactNode;
}

export function Act({ barred, label, act, children }: Props) {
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
